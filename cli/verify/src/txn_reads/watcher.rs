//! Keeps a copy of the keys by an ordered watch, and hands it to the model at each checkpoint.

use super::checker::Checker;
use super::model::Model;
use super::versions::ReadTime;
use crate::bank::Failure;
use crate::query::{Found, Observation};
use crate::tally::Workload;
use bytes::Bytes;
use futures::TryStreamExt;
use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_client::watch::{Cursor, Event};
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;

/// The number of checkpoints for which one watch runs.
const CHECKPOINTS: usize = 20;
/// The time before a watch is resumed, in which the changes pile up that it must catch up with.
const ABSENCE: Duration = Duration::from_millis(300);

/// Follows a watch that starts with a snapshot, and then one that resumes it. Once the run is over, it ends at the next
/// checkpoint.
pub(super) async fn watch(checker: &Checker) -> Result<(), Failure> {
    let mut copy = Replica::default();
    let cursor = follow(checker, &mut copy, None).await?;
    if !checker.session.is_over() {
        checker.session.sleep(ABSENCE).await;
        follow(checker, &mut copy, cursor).await?;
    }
    Ok(())
}

/// Returns the cursor of the last checkpoint, at which the copy then stands.
async fn follow(
    checker: &Checker,
    copy: &mut Replica,
    mut cursor: Option<Cursor>,
) -> Result<Option<Cursor>, Failure> {
    let range = checker.keys.range();
    let description = match cursor {
        Some(cursor) => format!(
            "the checkpoint of a watch resumed from {}",
            cursor.timestamp().version()
        ),
        None => "the checkpoint of a watch".to_owned(),
    };
    let watch = checker.transactions.watch(&range.start, &range.end);
    let mut watch = watch.after(cursor).with_snapshot().ordered().await?;
    let mut checkpoints = 0;
    while let Some(event) = watch.try_next().await? {
        let Event::Checkpoint(reached) = event else {
            copy.apply(event, |key| checker.keys.is_own(key));
            continue;
        };
        cursor = Some(reached);
        let at = Ts(reached.timestamp().version());
        checker.wait_until(Model::has_room_for_read).await;
        let observation = copy.observe(description.clone(), range.clone(), at);
        checker.submit(Workload::TxnWatch, observation, ReadTime::At(at));
        checkpoints += 1;
        if checkpoints == CHECKPOINTS || checker.session.is_over() {
            break;
        }
        checker.session.record(Workload::TxnWatch, Ok(())).await;
    }
    Ok(cursor)
}

/// The data of a consumer that applies the events as the manual says.
#[derive(Default)]
struct Replica {
    entries: BTreeMap<Bytes, Entry>,
}

struct Entry {
    value: Found,
    expires_ms: Option<u64>,
}

impl Replica {
    fn apply(&mut self, event: Event, is_wanted: impl Fn(&[u8]) -> bool) {
        match event {
            Event::Put {
                key,
                value,
                expires_ms,
                ..
            } if is_wanted(&key) => {
                let value = Found::of(Some(&value));
                // The bytes of an event would keep its whole response in memory.
                self.entries
                    .insert(Bytes::copy_from_slice(&key), Entry { value, expires_ms });
            }
            Event::Delete { key, .. } => {
                self.entries.remove(&key);
            }
            Event::DeleteRange { range, .. } | Event::Reset(range) => {
                self.entries.retain(|key, _| !range.contains(key));
            }
            Event::Put { .. } | Event::Checkpoint(_) => {}
        }
    }

    fn observe(&self, description: String, range: KeyRange, at: Ts) -> Observation {
        let is_live = |entry: &Entry| entry.expires_ms.is_none_or(|ms| at.physical_ms() < ms);
        let live = self.entries.iter().filter(|(_, entry)| is_live(entry));
        Observation {
            description,
            found: live
                .map(|(key, entry)| (key.clone(), entry.value))
                .collect(),
            covered: Some(range),
            is_reverse: false,
        }
    }
}
