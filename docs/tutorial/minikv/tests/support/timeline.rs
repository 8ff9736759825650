//! A record of a test's events, which is printed if the test fails.
// FILE OF STEP 2

use minikv::api::Request;
use minikv::log::Term;
use minikv::message::{Body, Message};
use minikv::raft::Raft;

/// Earlier events are only printed with `TIMELINE=all`.
const SHOWN: usize = 30;

/// Returns the seeds from 1 to `count`, or only the one in the variable `SEED`.
pub fn seeds(count: u64) -> Vec<u64> {
    match std::env::var("SEED") {
        Ok(seed) => vec![seed.parse().expect("SEED must be a number")],
        Err(_) => (1..=count).collect(),
    }
}

pub struct Timeline {
    seed: Option<u64>,
    /// Whether to show every event, even the messages that change nothing.
    pub is_full: bool,
    /// The message that a node is handling, in case it panics.
    pub delivering: Option<Message>,
    lines: Vec<String>,
}

impl Timeline {
    pub fn new(seed: Option<u64>) -> Self {
        let is_full = std::env::var("TIMELINE").is_ok_and(|value| value == "all");
        Self {
            seed,
            is_full,
            delivering: None,
            lines: Vec::new(),
        }
    }

    pub fn note(&mut self, line: String) {
        self.lines.push(line);
    }

    pub fn length(&self) -> usize {
        self.lines.len()
    }

    /// Returns to an earlier length, for a mistake that was noticed only after the run.
    pub fn rewind(&mut self, length: usize) {
        self.lines.truncate(length);
    }
}

impl Drop for Timeline {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        eprintln!("\ntimeline:");
        if !self.is_full && self.lines.len() > SHOWN {
            let hidden = self.lines.drain(..self.lines.len() - SHOWN).count();
            eprintln!("  ({hidden} earlier events; TIMELINE=all shows them)");
        }
        for line in &self.lines {
            eprintln!("  {line}");
        }
        if let Some(message) = &self.delivering {
            eprintln!("  PANIC while handling {}", show_message(message));
        }
        let seed = self
            .seed
            .map_or(String::new(), |seed| format!("SEED={seed} "));
        let thread = std::thread::current();
        eprintln!("rerun: {seed}cargo test {}", thread.name().unwrap_or(""));
    }
}

pub fn terms(raft: &Raft) -> Vec<Term> {
    (1..=raft.log.last_index())
        .filter_map(|index| raft.log.term_at(index))
        .collect()
}

/// Shows entries by their terms. `2x5` stands for five entries of term 2.
fn show_terms(terms: &[Term]) -> String {
    let mut words = Vec::new();
    for run in terms.chunk_by(|left, right| left == right) {
        if run.len() > 3 {
            words.push(format!("{}x{}", run[0], run.len()));
        } else {
            words.extend(run.iter().map(Term::to_string));
        }
    }
    format!("[{}]", words.join(" "))
}

pub fn show_node(raft: &Raft) -> String {
    let vote = raft.voted_for.map_or("-".into(), |id| format!("n{id}"));
    let log = show_terms(&terms(raft));
    format!(
        "{} term={} vote={vote} log={log} commit={}",
        raft.role_name(),
        raft.term,
        raft.commit
    )
}

pub fn show_message(message: &Message) -> String {
    let body = match &message.body {
        Body::RequestVote {
            last_index,
            last_term,
        } => format!("RequestVote last={last_index}@{last_term}"),
        Body::Vote => "Vote".into(),
        Body::Append(append) => {
            let terms: Vec<_> = append.entries.iter().map(|entry| entry.term).collect();
            format!(
                "Append prev={}@{} {} commit={}",
                append.prev_index,
                append.prev_term,
                show_terms(&terms),
                append.commit
            )
        }
        Body::Accepted { matched } => format!("Accepted matched={matched}"),
        Body::Rejected { retry_from } => format!("Rejected retry_from={retry_from}"),
    };
    format!(
        "n{} -> n{} term={} {body}",
        message.from, message.to, message.term
    )
}

pub fn show_request(request: &Request) -> String {
    let text = match request {
        Request::Get { key } => format!("get {key}"),
        Request::Put { key, value, .. } => format!("put {key}={value}"),
        Request::Delete { key, .. } => format!("delete {key}"),
        Request::Scan { range, limit } => format!("scan {range} limit {limit}"),
        Request::Admin(text) => text.replace('"', ""),
    };
    match request.write_id() {
        Some(id) => format!("{text} (client {}, write {})", id.client, id.sequence),
        None => text,
    }
}
