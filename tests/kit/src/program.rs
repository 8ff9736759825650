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

    /// Returns the next line that satisfies a condition.
    pub async fn find(&mut self, condition: impl Fn(&str) -> bool) -> String {
        let (deadline, mut last) = (tokio::time::Instant::now() + TIMEOUT, None);
        while let Ok(Ok(Some(line))) =
            tokio::time::timeout_at(deadline, self.lines.next_line()).await
        {
            if condition(&line) {
                return line;
            }
            last = Some(line);
        }
        panic!(
            "{} does not print the expected line after {last:?}",
            self.name
        )
    }
}
