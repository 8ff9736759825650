//! Turns `docs/tutorial/minikv`, which is the tutorial's solution, into a project for each step.

mod check;
mod markers;
mod mistakes;
mod project;

use markers::Tasks;
use project::Project;
use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

/// The chapter of each step.
const CHAPTERS: [&str; 4] = ["service", "raft", "store", "shards"];
const LAST_STEP: usize = CHAPTERS.len();

/// Every error ends the command, so it is only a message.
type Outcome<T = ()> = Result<T, String>;

pub(crate) fn run(arguments: &[OsString]) -> ExitCode {
    report(generate(arguments))
}

pub(crate) fn test() -> ExitCode {
    report(check::run())
}

fn report(outcome: Outcome) -> ExitCode {
    if let Err(message) = outcome {
        eprintln!("tutorial: {message}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn generate(arguments: &[OsString]) -> Outcome {
    let [step, folder] = arguments else {
        return Err(format!(
            "usage: cargo xtask tutorial STEP DIR, with a STEP from 1 to {LAST_STEP}"
        ));
    };
    let step = parse_step(&step.to_string_lossy())?;
    let folder = Path::new(folder);
    Project::read()?
        .render(step, Tasks::Blank)?
        .create(folder)?;
    eprintln!("Wrote step {step} to {}.", folder.display());
    eprintln!("Read {}, and run this in the new project:", chapter(step));
    eprintln!("    cargo test task_{step}_1");
    Ok(())
}

fn parse_step(text: &str) -> Outcome<usize> {
    match text.parse() {
        Ok(step @ 1..=LAST_STEP) => Ok(step),
        _ => Err(format!(
            "there is no step `{text}`; the steps are 1 to {LAST_STEP}"
        )),
    }
}

fn chapter(step: usize) -> String {
    format!("docs/tutorial/build/{}.md", CHAPTERS[step - 1])
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .unwrap_or(Path::new("."))
}

/// Returns a function that adds the path to an I/O error.
fn at(path: &Path) -> impl Fn(std::io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}
