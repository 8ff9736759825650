//! Goes through the tutorial as a learner would, and then makes the classic mistakes.
//!
//! All projects take turns in one directory, so that each build is incremental.

use super::markers::{self, SOLVED_TASKS, Tasks};
use super::mistakes::{self, CHOSEN_MISTAKE, MISTAKES, Mistake};
use super::project::Project;
use super::{LAST_STEP, Outcome, at, chapter, root};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

/// Tests that run for longer are killed. Their own waits give up sooner.
const TEST_LIMIT: Duration = Duration::from_secs(300);
/// The tests of a blank step must fail sooner than this, and so without waiting for a timeout.
const BLANK_LIMIT: Duration = Duration::from_secs(60);

pub(super) fn run() -> Outcome {
    let start = Instant::now();
    let done = |what: String| eprintln!("tutorial: {:>3} s  {what}", start.elapsed().as_secs());
    let source = Project::read()?;
    let mut bench = Workbench::open()?;
    for step in 1..=LAST_STEP {
        let count = check_blank(&mut bench, &source, step)
            .map_err(|error| format!("blank step {step}: {error}"))?;
        done(format!("step {step}: all {count} tests fail on the blank"));
        let passed = check_solution(&mut bench, &source, step)
            .map_err(|error| format!("solved step {step}: {error}"))?;
        if passed != count {
            return Err(format!(
                "each test of step {step} must be named task_{step}_N_… or run_{step}_…"
            ));
        }
        done(format!("step {step}: they pass, task by task"));
    }
    bench.build(mistakes::plant(&source)?.render(LAST_STEP, Tasks::Switched)?)?;
    for mistake in MISTAKES {
        check_mistake(&bench, mistake)
            .map_err(|error| format!("with {}, {error}", mistake.name))?;
        done(format!("caught {}", mistake.name));
    }
    Ok(())
}

fn check_mistake(bench: &Workbench, mistake: &Mistake) -> Outcome {
    let variant = Variant::Mistaken(mistake.name);
    let report = bench.test(&[mistake.test], variant)?;
    if report.failed != 1 || !report.output.contains(mistake.symptom) {
        return Err(format!(
            "{} must fail with `{}`:\n{}",
            mistake.test, mistake.symptom, report.output
        ));
    }
    // A later task's test may show the consequence, but the learner must not get that far.
    let own = mistake.own_tests();
    if !mistake.test.starts_with(&own) && bench.test(&[&own], variant)?.failed == 0 {
        return Err(format!("one of the tests {own}… must fail"));
    }
    Ok(())
}

/// Returns the number of the step's tests.
fn check_blank(bench: &mut Workbench, source: &Project, step: usize) -> Outcome<usize> {
    bench.build(source.render(step, Tasks::Blank)?)?;
    let own = format!("step{step}::");
    if step > 1 {
        bench
            .test(&["--skip", &own], Variant::Plain)?
            .all_passed()?;
    }
    let start = Instant::now();
    let report = bench.test(&[&own], Variant::Plain)?;
    let blank = format!("not yet implemented: Task {step}.");
    let failures = report.output.split("\n---- ").skip(1);
    let explained = failures.filter(|failure| failure.contains(&blank)).count();
    if report.passed > 0 || explained != report.failed || start.elapsed() > BLANK_LIMIT {
        return Err(format!(
            "every test must fail quickly, and name a task:\n{}",
            report.output
        ));
    }
    Ok(report.failed)
}

/// Checks that each task's tests pass while the later tasks are blank. Returns the number of tests.
fn check_solution(bench: &mut Workbench, source: &Project, step: usize) -> Outcome<usize> {
    bench.build(source.render(step, Tasks::Switched)?)?;
    let path = root().join(chapter(step));
    let text = fs::read_to_string(&path).map_err(at(&path))?;
    let numbers: BTreeSet<_> = source
        .files
        .values()
        .flat_map(|file| markers::task_numbers(file, step))
        .collect();
    let mut passed = 0;
    for number in numbers {
        if !text.contains(&format!("# Task {step}.{number}:")) {
            return Err(format!("{} lacks task {step}.{number}", chapter(step)));
        }
        passed += bench
            .test(
                &[&format!("task_{step}_{number}_")],
                Variant::SolvedUpTo(number),
            )?
            .all_passed()?;
    }
    passed += bench
        .test(&[&format!("run_{step}_")], Variant::Plain)?
        .all_passed()?;
    Ok(passed)
}

/// How a build behaves in one run of its tests.
#[derive(Clone, Copy)]
enum Variant {
    Plain,
    /// The step's tasks after this one are blank.
    SolvedUpTo(u8),
    /// The solution makes the mistake with this name.
    Mistaken(&'static str),
}

struct Report {
    passed: usize,
    failed: usize,
    output: String,
}

impl Report {
    fn all_passed(self) -> Outcome<usize> {
        if self.failed > 0 || self.passed == 0 {
            return Err(format!("tests failed or are missing:\n{}", self.output));
        }
        Ok(self.passed)
    }
}

struct Workbench {
    folder: PathBuf,
    /// What the folder holds.
    project: Project,
    /// The test binary of the last build. It runs without Cargo, so that a hung one can be killed.
    tests: PathBuf,
    /// Makes a second check in the same checkout wait.
    _lock: File,
}

impl Workbench {
    fn open() -> Outcome<Self> {
        let base = root().join("target/tutorial");
        fs::create_dir_all(&base).map_err(at(&base))?;
        let lock = File::create(base.join("lock")).map_err(at(&base))?;
        lock.lock().map_err(at(&base))?;
        // A learner's directory may also have a space in its name, and lie inside the checkout.
        let folder = base.join("my project");
        if folder.exists() {
            fs::remove_dir_all(&folder).map_err(at(&folder))?;
        }
        Ok(Self {
            folder,
            project: Project::default(),
            tests: PathBuf::new(),
            _lock: lock,
        })
    }

    fn build(&mut self, project: Project) -> Outcome {
        project.replace(&self.project, &self.folder)?;
        self.project = project;
        let output = Command::new("cargo")
            .args(["test", "--no-run", "--locked", "--color", "never"])
            .current_dir(&self.folder)
            .env("CARGO_TARGET_DIR", self.folder.with_file_name("target"))
            .env("CARGO_INCREMENTAL", "1")
            .env("CARGO_TERM_QUIET", "false")
            .env("CARGO_TERM_VERBOSE", "false")
            .output()
            .map_err(|error| format!("cargo: {error}"))?;
        let messages = String::from_utf8_lossy(&output.stderr);
        if !output.status.success() || messages.contains("warning: `minikv`") {
            return Err(format!(
                "the project must build without warnings:\n{messages}"
            ));
        }
        let executable = messages.lines().find_map(|line| {
            line.trim()
                .strip_prefix("Executable tests/main.rs (")?
                .strip_suffix(')')
        });
        let executable =
            executable.ok_or_else(|| format!("Cargo named no test binary:\n{messages}"))?;
        self.tests = self.folder.join(executable);
        Ok(())
    }

    /// Runs the tests that the filter selects.
    fn test(&self, filter: &[&str], variant: Variant) -> Outcome<Report> {
        let path = self.folder.with_file_name("tests.log");
        let log = File::create(&path).map_err(at(&path))?;
        let mut command = Command::new(&self.tests);
        // The tests of real processes mostly wait, so more of them run at once than there are cores.
        command.args(["--test-threads", "4"]).args(filter);
        command
            .env("RUST_BACKTRACE", "0")
            .env_remove("RUST_TEST_NOCAPTURE")
            .env_remove("SEED");
        command
            .stdout(log.try_clone().map_err(at(&path))?)
            .stderr(log);
        match variant {
            Variant::Plain => {}
            Variant::SolvedUpTo(task) => {
                command.env(SOLVED_TASKS, task.to_string());
            }
            Variant::Mistaken(name) => {
                command.env(CHOSEN_MISTAKE, name);
            }
        }
        let start = Instant::now();
        let mut child = command.spawn().map_err(at(&self.tests))?;
        while child.try_wait().map_err(at(&self.tests))?.is_none() {
            if start.elapsed() > TEST_LIMIT {
                child.kill().map_err(at(&self.tests))?;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        let output = fs::read_to_string(&path).map_err(at(&path))?;
        if !output.contains("\ntest result: ") {
            return Err(format!("the tests hung or crashed:\n{output}"));
        }
        Ok(Report {
            passed: output.matches(" ... ok\n").count(),
            failed: output.matches(" ... FAILED\n").count(),
            output,
        })
    }
}
