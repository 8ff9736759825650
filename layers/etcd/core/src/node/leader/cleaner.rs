//! Deletes the rows that a compaction has made obsolete. Ordinary GC then reclaims their space.
//!
//! | step | head | effect on every front |
//! |---|---|---|
//! | A client compacts to C. | `compacted = C` | Reads and new watchers below C are refused. |
//! | The cleaner begins, a moment later. | `cleaning = C` | Watchers that are still below C are cancelled. |
//! | It has deleted the rows of a pass. | `cleaned` rises towards C | The index forgets them. |
//!
//! Each step is committed before the next begins, so no front reads a row that may be gone.
//!
//! The events at C keep the keys that C has deleted. If the index is full, the cleaner gives those events up too, and
//! continues to C + 1. Otherwise nobody could free a full index by deleting its keys, because no put can move it past C.

use crate::error::Fatal;
use crate::ids::{Revision, Term};
use crate::index::Pass;
use crate::log::{Head, LogError};
use crate::node::queue::{CleaningStep, Outcome, Work};
use crate::node::shared::Node;
use crate::tasks::yield_now;
use bytes::Bytes;
use std::time::Duration;

/// The time between the cleaner's rounds. It waits this long after it has seen a compaction, so that watchers
/// that are only a little behind get past the compacted revision instead of being cancelled.
const INTERVAL: Duration = Duration::from_millis(500);

enum Halt {
    /// The cleaner starts over after a pause, unless the term has ended by then.
    Retry(String),
    Fatal(Fatal),
}

impl From<LogError> for Halt {
    fn from(error: LogError) -> Self {
        match error {
            LogError::Stores(error) => Self::Retry(error.to_string()),
            LogError::Fatal(fatal) => Self::Fatal(fatal),
        }
    }
}

pub(super) async fn run(node: &Node, term: Term) -> Fatal {
    let cleaner = Cleaner { node, term };
    loop {
        let goal = cleaner.goal();
        node.runtime.sleep(INTERVAL).await;
        let cleaned = async {
            cleaner.clean_history(goal).await?;
            cleaner.clean_spent_leases().await
        };
        match cleaned.await {
            Ok(()) => {}
            Err(Halt::Retry(reason)) => {
                tracing::warn!(reason, "cannot clean the log: trying again")
            }
            Err(Halt::Fatal(fatal)) => return fatal,
        }
    }
}

struct Cleaner<'a> {
    node: &'a Node,
    term: Term,
}

impl Cleaner<'_> {
    fn goal(&self) -> Revision {
        let state = self.node.state.read();
        if state.is_full() {
            state.head.compacted.next()
        } else {
            state.head.compacted
        }
    }

    async fn clean_history(&self, goal: Revision) -> Result<(), Halt> {
        // Readers fetch values at the timestamp of their front's head. Any snapshot that lacks a row must therefore
        // have a head that refuses the reads and watchers which need it.
        if self.node.state.read().head.cleaning < goal {
            self.record(CleaningStep::Begin(goal)).await?;
        }
        loop {
            let mut pass = {
                let head = &self.node.state.read().head;
                // The goal comes from the head, so a new leader also finishes what its predecessor has begun.
                if head.cleaned == head.cleaning {
                    return Ok(());
                }
                Pass::before(head.cleaning)
            };
            // The leader's heartbeats run in the same task.
            while !self.node.state.read().index.find_garbage(&mut pass) {
                yield_now().await;
            }
            let cleaned = pass.cleaned;
            yield_now().await;
            self.delete(pass.into_keys(), |head| head.cleaning >= cleaned)
                .await?;
            // This makes every index forget the rows. If it came before their deletion, a crash could leave rows that
            // no cleaner looks for again.
            self.record(CleaningStep::Cleaned(cleaned)).await?;
        }
    }

    async fn clean_spent_leases(&self) -> Result<(), Halt> {
        // Leases that end meanwhile wait for the next round, so that compactions get their turn.
        let until = self.node.state.read().head.key.position;
        loop {
            let Some(spent) = self.node.state.read().index.spent_leases(until) else {
                return Ok(());
            };
            self.delete(spent.keys.into_iter(), |head| {
                head.key.position >= spent.through
            })
            .await?;
            self.record(CleaningStep::LeasesCleaned(spent.through))
                .await?;
        }
    }

    /// Deletes rows in their order. A transaction begins only after the one before it is known to have committed.
    async fn delete(
        &self,
        mut keys: impl Iterator<Item = Bytes>,
        allows: impl Fn(&Head) -> bool,
    ) -> Result<(), Halt> {
        loop {
            let some = Vec::from_iter(keys.by_ref().take(self.node.config.cleaned_rows_max));
            if some.is_empty() {
                return Ok(());
            }
            if !self.node.log.delete(self.term, &allows, &some).await? {
                return Err(Halt::Retry("the head is no longer this front's".into()));
            }
        }
    }

    async fn record(&self, step: CleaningStep) -> Result<(), Halt> {
        let work = Work::Cleaning(step);
        match self
            .node
            .queue
            .submit(
                work,
                None,
                Some(self.term),
                0,
                None,
                self.node.runtime.now(),
            )
            .await
        {
            Outcome::Committed { .. } => Ok(()),
            _ => Err(Halt::Retry("its progress was not committed".into())),
        }
    }
}
