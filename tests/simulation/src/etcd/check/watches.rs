//! Checks that each watcher gets exactly the model's events.
//!
//! The header of every response with events, and of every progress notification, claims that its watcher is complete
//! through a revision. Clients resume from there, so the check holds the front to each claim.

use super::log::Log;
use super::model::selects;
use crate::etcd::history::Stream;
use std::collections::BTreeMap;
use yadkv_etcd_core::proto::etcdserverpb::watch_create_request::FilterType;
use yadkv_etcd_core::proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use yadkv_etcd_core::proto::mvccpb::Event;
use yadkv_etcd_core::proto::mvccpb::event::EventType;

/// The id in a progress notification for all watchers of a stream.
pub(crate) const ALL_WATCHERS: i64 = -1;

struct Watcher<'a> {
    request: &'a WatchCreateRequest,
    /// The first revision that no response has covered.
    next: i64,
}

pub(super) fn check(log: &Log, stream: &Stream) -> Result<(), String> {
    let mut creations = stream.creations.iter();
    let mut watchers = BTreeMap::new();
    for received in &stream.received {
        let response = &received.response;
        let id = response.watch_id;
        let unexpected = || format!("{:?} sends the unexpected {response:?}", stream.server);
        if response.created {
            let request = creations.next().ok_or_else(unexpected)?;
            if request.watch_id != id || response.canceled {
                return Err(unexpected());
            }
            let mut next = request.start_revision;
            if next == 0 {
                next = revision_of(response) + 1;
            }
            watchers.insert(id, Watcher { request, next });
        } else if response.canceled {
            let watcher = watchers.remove(&id).ok_or_else(unexpected)?;
            let compacted = response.compact_revision;
            let is_justified = if compacted == 0 {
                stream.cancelled.contains(&id)
            } else {
                compacted > watcher.next && log.compactions.contains(&compacted)
            };
            if !is_justified {
                return Err(unexpected());
            }
        } else if id == ALL_WATCHERS {
            for watcher in watchers.values_mut() {
                watcher.advance(log, response)?;
            }
        } else {
            let watcher = watchers.get_mut(&id).ok_or_else(unexpected)?;
            watcher.advance(log, response)?;
        }
    }
    Ok(())
}

fn revision_of(response: &WatchResponse) -> i64 {
    response.header.unwrap_or_default().revision
}

impl Watcher<'_> {
    fn advance(&mut self, log: &Log, response: &WatchResponse) -> Result<(), String> {
        let request = self.request;
        let next = self.next;
        let through = revision_of(response);
        if through < next - 1 {
            return Err(format!(
                "a watcher goes back from revision {} to {through}: {request:?}",
                next - 1
            ));
        }
        if through > log.timeline.latest().revision {
            return Err(format!(
                "a watcher reaches revision {through}, which the log lacks: {request:?}"
            ));
        }
        let events = log.timeline.events(next, through);
        let mut expected: Vec<Event> = events.filter_map(|event| self.view(event)).collect();
        // As in etcd, a watcher that starts at the compaction revision gets its events without previous values. The front
        // may not have applied that compaction yet, so both forms are right.
        if response.events != expected && log.compactions.contains(&request.start_revision) {
            for event in &mut expected {
                if event.kv.as_ref().map(|kv| kv.mod_revision) == Some(request.start_revision) {
                    event.prev_kv = None;
                }
            }
        }
        if response.events.is_empty()
            && let Some(missed) = expected.first()
        {
            return Err(format!(
                "a progress notification at revision {through} overtakes {missed:?}: {request:?}"
            ));
        }
        if response.events != expected {
            return Err(format!(
                "a watcher differs from the model in the revisions {next} to {through}: {request:?} gets {:?} instead of {expected:?}",
                response.events
            ));
        }
        self.next = through + 1;
        Ok(())
    }

    /// Returns an event as the watcher should get it, if at all.
    fn view(&self, event: &Event) -> Option<Event> {
        let request = self.request;
        let filter = match event.r#type() {
            EventType::Put => FilterType::Noput,
            EventType::Delete => FilterType::Nodelete,
        };
        let key = &event.kv.as_ref()?.key;
        if !selects(&request.key, &request.range_end, key)
            || request.filters.contains(&filter.into())
        {
            return None;
        }
        let mut event = event.clone();
        if !request.prev_kv {
            event.prev_kv = None;
        }
        Some(event)
    }
}
