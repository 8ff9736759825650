//! The repository's own commands. `tidy` checks the rules that the compiler cannot, `tutorial`
//! writes a project for one step of the tutorial, and `test-tutorial` checks those projects.

mod tidy;
mod tutorial;

use std::process::ExitCode;

fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    match arguments.first().and_then(|task| task.to_str()) {
        Some("tidy") => tidy::run(),
        Some("tutorial") => tutorial::run(&arguments[1..]),
        Some("test-tutorial") => tutorial::test(),
        _ => {
            eprintln!("usage: cargo xtask tidy | tutorial STEP DIR | test-tutorial");
            ExitCode::FAILURE
        }
    }
}
