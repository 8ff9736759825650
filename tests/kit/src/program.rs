//! A program that runs until it is dropped, and whose output a test follows.

use crate::poll::TIMEOUT;
use crate::{Cluster, binary};
use std::process::{Command, Stdio};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout};

pub struct Program {
    name: String,
    pub child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Program {
    pub fn start(command: Command) -> Self {
        let name = command.get_program().display().to_string();
        let mut child = tokio::process::Command::from(command)
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("the program starts");
        Self {
            name,
            lines: BufReader::new(child.stdout.take().expect("the output is piped")).lines(),
            child,
        }
    }

    /// Starts one of the SDK's examples against a cluster.
    pub fn example(name: &str, cluster: &Cluster) -> Self {
        let mut command = Command::new(binary().with_file_name("examples").join(name));
        command.arg(&cluster.endpoints[0]);
        Self::start(command)
    }

    /// Kills the program, and returns the lines that it has already printed. The last may be incomplete.
    pub async fn kill_and_drain(mut self) -> Vec<String> {
        self.child.kill().await.expect("the program can be killed");
        let mut lines = Vec::new();
        while let Some(line) = self.lines.next_line().await.expect("the output is text") {
            lines.push(line);
        }
        lines
    }

    /// Returns the next line that satisfies a condition.
    pub async fn find(&mut self, condition: impl Fn(&str) -> bool) -> String {
        let (deadline, mut last) = (tokio::time::Instant::now() + TIMEOUT, None);
        while let Ok(Ok(Some(line))) =
            tokio::time::timeout_at(deadline, self.lines.next_line()).await
        {
            if condition(&line) {
                return line;
            }
            last = Some(line.chars().take(1000).collect::<String>());
        }
        panic!(
            "{} does not print the expected line after {last:?}",
            self.name
        )
    }
}
