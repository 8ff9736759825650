//! Replays a file of shell commands and their output.
//!
//! | line | meaning |
//! |---|---|
//! | `$ COMMAND` | Runs the command to its end. |
//! | `& NAME COMMAND` | Starts the command in the background. |
//! | `< NAME COUNT` | Waits for that many more lines from it. |
//! | `! NAME` | Sends it SIGTERM, and waits for its end. |
//! | `\| TEXT` | A line of the preceding step's output, including its errors. |
//!
//! Other lines are comments. The commands run in Bash, with the functions of `commands.sh`.

use rustix::process::{Pid, Signal, kill_process_group};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::{Child, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;
use yadkv_test_kit::{repository, tools};

/// The longest wait for a line of output.
const LINE_TIMEOUT: Duration = Duration::from_secs(30);

/// A line that is no output, with the output that follows it.
#[derive(Debug, PartialEq)]
pub(super) struct Step {
    pub(super) line: String,
    pub(super) output: Vec<String>,
}

pub(super) fn parse(text: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for line in text.lines() {
        if let Some(output) = line.strip_prefix('|') {
            let output = output.strip_prefix(' ').unwrap_or(output);
            steps.last_mut().unwrap().output.push(output.to_owned());
        } else {
            steps.push(Step {
                line: line.to_owned(),
                output: Vec::new(),
            });
        }
    }
    steps
}

pub(super) fn format_output(output: &[String]) -> String {
    let format_line = |line| format!("| {line}").trim_end().to_owned() + "\n";
    output.iter().map(format_line).collect()
}

/// Runs the steps of one transcript. Dropping it kills their processes.
pub(super) struct Shell {
    environment: Vec<(&'static str, String)>,
    background: BTreeMap<String, Job>,
}

impl Shell {
    pub(super) fn new(environment: Vec<(&'static str, String)>) -> Self {
        Self {
            environment,
            background: BTreeMap::new(),
        }
    }

    /// Runs a step's line, and returns its output.
    pub(super) fn run(&mut self, line: &str) -> Vec<String> {
        match line.split_once(' ') {
            Some(("$", command)) => self.start(command).read(usize::MAX),
            Some(("&", rest)) => {
                let (name, command) = rest.split_once(' ').unwrap();
                self.background.insert(name.to_owned(), self.start(command));
                Vec::new()
            }
            Some(("<", rest)) => {
                let (name, count) = rest.split_once(' ').unwrap();
                self.background[name].read(count.parse().unwrap())
            }
            Some(("!", name)) => {
                let job = self.background.remove(name).unwrap();
                job.signal(Signal::TERM);
                job.read(usize::MAX)
            }
            _ => Vec::new(),
        }
    }

    fn start(&self, command: &str) -> Job {
        let script = format!("exec 2>&1; source commands.sh; {command} || echo \"[exit $?]\"");
        let mut child = tools::command("bash")
            .args(["-o", "pipefail", "-c", &script])
            .current_dir(repository("tests/ecosystem/etcd/recordings"))
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap())
            .envs(self.environment.clone())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .process_group(0)
            .spawn()
            .unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            let mut lines = output.split(b'\n').map_while(Result::ok);
            lines.try_for_each(|line| sender.send(String::from_utf8_lossy(&line).into_owned()))
        });
        Job { child, lines }
    }
}

/// A shell in a process group of its own. It is reaped only when it is dropped, so the group's id cannot be reused before.
struct Job {
    child: Child,
    lines: Receiver<String>,
}

impl Job {
    /// Returns up to `count` lines, or fewer if the output ends.
    fn read(&self, count: usize) -> Vec<String> {
        let mut lines = Vec::new();
        while lines.len() < count {
            match self.lines.recv_timeout(LINE_TIMEOUT) {
                // etcdctl logs each failed attempt with the time, before it prints the error.
                Ok(line) if line.starts_with(r#"{"level":"#) => {}
                Ok(line) => lines.push(line),
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => {
                    lines.push(format!("[no output for {LINE_TIMEOUT:?}]"));
                    break;
                }
            }
        }
        lines
    }

    fn signal(&self, signal: Signal) {
        kill_process_group(Pid::from_child(&self.child), signal).unwrap();
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        self.child.wait().unwrap();
    }
}
