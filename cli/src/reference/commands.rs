//! Generates the CLI reference, and checks the commands that the rest of the manual quotes.

use super::page;
use crate::Cli;
use clap::{Arg, Command, CommandFactory};
use std::path::Path;

const INTRODUCTION: &str = "\
# Command line

The exit code is 0 only on success, and an error is one line on standard error. `YADKV_LOG` sets the log filter. Flags
that all subcommands share are listed once, under their parent.
";

fn root() -> Command {
    let mut root = Cli::command().disable_help_subcommand(true);
    root.build();
    root
}

fn describe(argument: &Arg) -> String {
    let Some(help) = argument.get_long_help().or(argument.get_help()) else {
        return String::new();
    };
    let mut text = format!("{}.", help.to_string().trim_end_matches('.'));
    if argument.get_action().takes_values() {
        let values = argument.get_possible_values();
        let values: Vec<_> = values.iter().map(|value| value.get_name()).collect();
        if !values.is_empty() {
            text += &format!(" Values: `{}`.", values.join("`, `"));
        }
        let defaults = argument.get_default_values().iter();
        let defaults: Vec<_> = defaults.map(|value| value.to_string_lossy()).collect();
        if !defaults.concat().is_empty() {
            text += &format!(" Default: `{}`.", defaults.join(","));
        }
    }
    text
}

fn add_subcommands(parent: &Command, path: &str, text: &mut String) {
    for command in parent
        .get_subcommands()
        .filter(|command| !command.is_hide_set())
    {
        let level = if path.contains(' ') { "###" } else { "##" };
        let path = format!("{path} {}", command.get_name());
        let about = command.get_long_about().or(command.get_about()).unwrap();
        let about = page::paragraph(about.to_string().trim_end_matches('.'));
        *text += &format!("\n{level} {path}\n\n{about}.\n");
        let is_inherited = |argument: &Arg| {
            argument.is_global_set() && parent.get_arguments().any(|other| other == argument)
        };
        let rows: String = command
            .get_arguments()
            .filter(|argument| argument.get_id() != "help" && !argument.is_hide_set())
            .filter(|argument| !is_inherited(argument))
            .map(|argument| page::row(&argument.to_string(), &describe(argument)))
            .collect();
        if !rows.is_empty() {
            *text += &format!("\n| argument | meaning |\n|---|---|\n{rows}");
        }
        add_subcommands(command, &path, text);
    }
}

#[test]
fn page_is_current() {
    let mut text = INTRODUCTION.to_owned();
    add_subcommands(&root(), "yadkv", &mut text);
    page::check("docs/reference/cli.md", &text);
}

/// Returns the first word of a command line that is an unknown subcommand or flag.
fn unknown_word<'a>(mut command: &Command, line: &'a str) -> Option<&'a str> {
    let words = line.split_whitespace();
    let mut words = words.take_while(|word| !["#", "|", "&&", "\\", "…"].contains(word));
    while let Some(word) = words.next() {
        if let Some(flag) = word.strip_prefix("--") {
            let mut arguments = command.get_arguments();
            let Some(argument) = arguments.find(|argument| argument.get_long() == Some(flag))
            else {
                return Some(word);
            };
            if argument.get_action().takes_values() {
                words.next();
            }
        } else if let Some(subcommand) = command.find_subcommand(word) {
            command = subcommand;
        } else if command.has_subcommands() && word.starts_with(char::is_lowercase) {
            return Some(word);
        }
    }
    None
}

/// Collects the arguments of every `yadkv` command in the code spans and blocks below `path`.
fn quoted_commands(path: &Path, found: &mut Vec<String>) {
    if path.is_dir() {
        for entry in path.read_dir().unwrap() {
            quoted_commands(&entry.unwrap().path(), found);
        }
    } else if path.extension().is_some_and(|extension| extension == "md") {
        let text = std::fs::read_to_string(path).unwrap();
        for line in text
            .split('`')
            .skip(1)
            .step_by(2)
            .flat_map(str::lines)
            .map(str::trim)
        {
            let arguments = line.strip_prefix("yadkv ");
            let arguments = arguments.or(line.starts_with("ctl ").then_some(line));
            found.extend(arguments.map(str::to_owned));
        }
    }
}

#[test]
fn manual_quotes_only_existing_commands_and_flags() {
    let root = root();
    assert_eq!(unknown_word(&root, "ctl --pd a regoin"), Some("regoin"));
    assert_eq!(unknown_word(&root, "raw get k --ttl 1"), Some("--ttl"));
    let mut quoted = Vec::new();
    quoted_commands(&page::repository("docs"), &mut quoted);
    assert!(quoted.len() > 100, "found only {quoted:?}");
    quoted.retain(|line| unknown_word(&root, line).is_some());
    assert_eq!(quoted, [""; 0]);
}
