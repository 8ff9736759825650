//! Collects commands, flags and settings from the output of the binary.

use crate::released_interface::pins::{self, Names};
use std::process::Command;

fn output(command: &str, flag: &str) -> String {
    let mut yadkv = Command::new(yadkv_test_kit::binary());
    let output = yadkv
        .args(command.split(' ').skip(1))
        .arg(flag)
        .output()
        .unwrap();
    assert!(output.status.success(), "{command} {flag}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Adds a command with its flags, and recurses into its subcommands.
fn add_command(command: &str, names: &mut Names) {
    names.insert(command.to_owned());
    let help = output(command, "-h");
    let (mut section, mut item) = ("", "");
    for line in help.lines() {
        let indent = line.len() - line.trim_start().len();
        let mut words = line
            .split_whitespace()
            .map(|word| word.trim_end_matches(','));
        match (indent, section) {
            (0, _) => section = line,
            (2, "Commands:") => {
                item = words.next().unwrap();
                if item != "help" {
                    add_command(&format!("{command} {item}"), names);
                }
            }
            (2, "Arguments:") => item = "ARGUMENT",
            (2 | 6, _) => {
                let flags = words.take_while(|word| word.starts_with('-'));
                for flag in flags.filter(|flag| !["-h", "--help"].contains(flag)) {
                    item = flag;
                    names.insert(format!("{command} {flag}"));
                }
            }
            _ => {}
        }
        for label in ["[possible values: ", "[env: ", "[alias: ", "[aliases: "] {
            if let Some((_, rest)) = line.split_once(label) {
                let values = rest.split([']', '=']).next().unwrap().split(", ");
                names.extend(values.map(|value| format!("{command} {item} [{value}]")));
            }
        }
    }
}

#[test]
fn commands_and_flags() {
    let mut names = Names::new();
    add_command("yadkv", &mut names);
    pins::check("flags", &names);
}

#[test]
fn settings() {
    let mut names = Names::new();
    for server in ["pd", "store", "etcd"] {
        let config = output(&format!("yadkv {server}"), "--print-default-config");
        for (section, fields) in config.parse::<toml::Table>().unwrap() {
            let fields = fields.as_table().unwrap().keys();
            names.extend(fields.map(|field| format!("{server} {section}.{field}")));
        }
    }
    pins::check("settings", &names);
}
