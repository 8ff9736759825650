//! Checks a consumer's position against its watch, and decides where each key starts.

use super::CALL;
use super::event::WatchError;
use super::history::{self, RETURNED_TO_COPY};
use super::position::{Position, Stage};
use super::scope::{self, Bound, Scope};
use super::settings::Settings;
use super::spans::WatchSpan;
use crate::error::{Error, quote};
use crate::options::Api;
use crate::routing::Router;
use crate::routing::retry::{Effect, Retry, Wait};
use crate::tso::Tso;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::feedpb::Origin;
use yadkv_proto::key::KeyRange;
use yadkv_proto::time::ts_elapsed;

/// A cursor that leads PD's time by more than this is refused. Real ones lead by seconds at most.
const AHEAD_MAX: Duration = Duration::from_secs(60);

pub(super) fn refused(reason: impl Into<String>) -> WatchError {
    let reason = reason.into();
    Error::Refused { call: CALL, reason }.into()
}

pub(super) struct Start {
    pub(super) cluster_id: u64,
    pub(super) scope: Scope,
    /// The routing keys of the scope.
    pub(super) range: KeyRange,
    pub(super) spans: Vec<WatchSpan>,
    pub(super) is_in_snapshot: bool,
    /// A timestamp from after the consumer's last watch.
    pub(super) now: u64,
    /// PD's GC safe point, if the consumer may have applied a reset after its position. Stores collect at
    /// different times, but none is ahead of this, so each will find the position as old as any other has.
    pub(super) safe_point: Option<u64>,
}

impl Start {
    pub(super) async fn new(
        router: &Router,
        tso: &Arc<Tso>,
        range: KeyRange,
        position: Option<Position>,
        settings: Settings,
        now: u64,
    ) -> Result<Self, WatchError> {
        let name_hash = match (&router.options.api, router.keyspace.space().keyspace) {
            (Api::V2 { keyspace }, Some(_)) => scope::hash(keyspace),
            _ => 0,
        };
        let mut start = Self {
            cluster_id: router.pd.cluster_id(),
            range: router.keyspace.routing_range(&range),
            scope: Scope {
                space: router.keyspace.space(),
                name_hash,
                start: Bound::whole(range.start),
                end: Bound::whole(range.end),
            },
            spans: Vec::new(),
            is_in_snapshot: false,
            now,
            safe_point: None,
        };
        if let Some(position) = position {
            let mut checked = start.check(&position, settings);
            if checked.is_ok() && history::is_lost(router, tso, position.issued, now).await? {
                checked = Err(start.too_old(RETURNED_TO_COPY.into()));
            }
            match checked {
                Ok(()) => {
                    start.resume(router, &position);
                    if settings.snapshot {
                        start.safe_point = Some(history::safe_point(router, tso, now).await?.ts);
                    }
                    return Ok(start);
                }
                // The error can be dropped, because the snapshot below resets all keys and needs no position.
                Err(WatchError::TooOld { .. }) if settings.snapshot => {}
                Err(error) => return Err(error),
            }
        }
        let origin = if settings.snapshot {
            Origin::Snapshot
        } else {
            Origin::Now
        };
        start
            .spans
            .push(WatchSpan::new(start.range.clone(), origin, now));
        start.is_in_snapshot = settings.snapshot;
        Ok(start)
    }

    fn check(&self, position: &Position, settings: Settings) -> Result<(), WatchError> {
        if position.cluster_id != self.cluster_id {
            return Err(self.too_old(format!(
                "it belongs to cluster {0} (hexadecimal {0:x})",
                position.cluster_id
            )));
        }
        if let Some(scope) = &position.scope {
            self.check_scope(scope)?;
        }
        // The watch would silently skip every change until PD's time reaches the cursor.
        if ts_elapsed(self.now, position.latest().unwrap_or(0)) > AHEAD_MAX {
            return Err(refused(
                "the cursor is in the future: use one from a checkpoint",
            ));
        }
        // The consumer has only some of the keys, and following changes would never bring it the others.
        if position.stage == Stage::Snapshot && !settings.snapshot {
            return Err(refused(
                "the resume point lies inside a snapshot: set the snapshot option, such as --snapshot, to continue it",
            ));
        }
        Ok(())
    }

    /// Refuses a position that says nothing about some of the watched keys.
    fn check_scope(&self, theirs: &Scope) -> Result<(), WatchError> {
        const ADVICE: &str = "watch the same keys or a part of them, or start without the cursor";
        let ours = &self.scope;
        let cause = if theirs.space.txn != ours.space.txn {
            let kind = if theirs.space.txn {
                "transactional"
            } else {
                "raw"
            };
            format!("{kind} keys")
        } else if theirs.space.keyspace.is_some() != ours.space.keyspace.is_some() {
            "another API version".to_owned()
        } else if theirs.name_hash != ours.name_hash {
            "another keyspace".to_owned()
        } else if !theirs.covers(&ours.range()) {
            let KeyRange { start, end } = &theirs.range();
            if end.is_empty() {
                format!("only the keys from {} on", quote(start))
            } else {
                format!("only the keys from {} to {}", quote(start), quote(end))
            }
        } else if theirs.space != ours.space {
            return Err(
                self.too_old("its keyspace was deleted, and another has taken the name".into())
            );
        } else {
            return Ok(());
        };
        Err(refused(format!(
            "the cursor comes from a watch of {cause}: {ADVICE}"
        )))
    }

    fn too_old(&self, reason: String) -> WatchError {
        let range = self.scope.range();
        WatchError::TooOld { range, reason }
    }

    fn resume(&mut self, router: &Router, position: &Position) {
        self.is_in_snapshot = position.stage == Stage::Snapshot;
        for (number, part) in position.parts.iter().enumerate() {
            let end = position
                .parts
                .get(number + 1)
                .map(|next| next.start.clone());
            let range = KeyRange::new(part.start.clone(), end.unwrap_or_default());
            let range = range.intersect(&self.scope.range());
            if range.is_empty() {
                continue;
            }
            let range = router.keyspace.routing_range(&range);
            self.spans.push(match part.ts {
                Some(ts) => WatchSpan::new(range, Origin::Cursor, ts),
                None => WatchSpan::new(range, Origin::Snapshot, 0),
            });
        }
    }
}

/// Waits until PD has issued a timestamp at or above the first checkpoint of a transactional watch.
///
/// The checkpoint may lead PD's time, by a few seconds after a store has restarted. A transaction that began
/// meanwhile could commit below it, and the watch would not deliver it.
pub(super) async fn wait_for_pd_time(
    router: &Router,
    tso: &Arc<Tso>,
    checkpoint: u64,
) -> Result<(), Error> {
    let mut budget = router.budget(CALL, Effect::Read);
    loop {
        budget.attempt()?;
        let now = budget.wait_for(tso.timestamp()).await??.version();
        if now >= checkpoint {
            return Ok(());
        }
        let lead = ts_elapsed(now, checkpoint);
        let cause = format!(
            "a region's last change is {lead:.1?} ahead of PD's time: try again after that, and check the clocks with `yadkv ctl doctor`"
        );
        budget
            .backoff(Retry::not_executed(Wait::AtLeast(lead), cause))
            .await?;
    }
}
