//! The leader's periodic work.

use super::Member;
use super::leadership::Leadership;
use super::write::Purpose;
use crate::bootstrap;
use std::time::Duration;
use yadkv_proto::id::StoreId;
use yadkv_proto::metapb::StoreState;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::placementpb::{ClaimV1, LeaderHint, NoteLeaders, RaiseTsoBound};
use yadkv_proto::storagepb::V1Owner;
use yadkv_proto::time::Now;

/// The interval and batch size for persisting leader hints. A shorter interval wastes log entries;
/// a longer one leaves more stale hints after a failover.
const NOTE_INTERVAL: Duration = Duration::from_secs(1);
const NOTES_MAX: usize = 256;
/// The time after the last request for which the bound is kept ahead. A longer one writes entries
/// in an idle cluster; a shorter one makes requests wait after a pause.
const STAMPS_WARM: Duration = Duration::from_secs(10);

impl Member {
    pub(super) fn keep_office(&mut self, now: Now) {
        let Some(office) = self.office() else { return };
        if now.moment.since(office.stamped) < STAMPS_WARM {
            self.raise_tso(now);
        }
        self.keep_members(now);
        self.keep_settled(now);
        self.bootstrap(now);
        self.note_leaders(now);
        self.expire_barriers(now);
        self.cut_on(now);
        self.cut_out_the_rest(now);
        self.schedule(now);
    }

    /// Proposes a higher timestamp bound if one is due.
    pub(super) fn raise_tso(&mut self, now: Now) {
        let Some(office) = self.office() else { return };
        if let Some(bound_ms) = office.oracle.raise(now) {
            let raise = Operation::RaiseTsoBound(RaiseTsoBound { bound_ms });
            office.writing.queue(raise, Purpose::TsoBound);
        }
    }

    /// Proposes the initial regions once enough stores have registered.
    fn bootstrap(&mut self, now: Now) {
        let wanted = self.config.bootstrap.stores as usize;
        let up = |(id, store): (&StoreId, &yadkv_proto::metapb::Store)| {
            (store.state() == StoreState::Up).then_some(*id)
        };
        let stores: Vec<_> = self
            .cluster
            .stores()
            .iter()
            .filter_map(up)
            .take(wanted)
            .collect();
        if self.cluster.is_bootstrapped() || self.cluster.id().is_none() || stores.len() < wanted {
            return;
        }
        let borders = bootstrap::borders(&self.config.bootstrap.borders);
        let needed = bootstrap::ids_needed(borders.len(), stores.len());
        let opens = self.nobody_lags();
        // Configured split keys count as manual splits.
        let named = !self.config.bootstrap.borders.is_empty();
        let keeps = self.config.schedule.keep_borders.as_millis() as u64;
        let keeps = (named && keeps > 0).then_some(keeps);
        let Some(office) = self.office() else { return };
        if office.bootstrapping {
            return;
        }
        match office.ids.take(needed) {
            Some(ids) => {
                let mut first = bootstrap::first_regions(&borders, &stores, ids.start, now.wall_ms);
                first.kept_until_ms = keeps.map_or(0, |keeps| now.wall_ms.saturating_add(keeps));
                tracing::info!(
                    regions = first.regions.len(),
                    stores = stores.len(),
                    "bootstrapping the initial regions"
                );
                office.bootstrapping = true;
                if opens {
                    let nobody = V1Owner::Nobody as i32;
                    let open = Operation::ClaimV1(ClaimV1 { owner: nobody });
                    office.writing.queue(open, Purpose::Nothing);
                }
                office
                    .writing
                    .queue(Operation::Bootstrap(first), Purpose::Bootstrap);
            }
            None => office.raise_ids(needed),
        }
    }

    pub(super) fn bootstrap_soon(&mut self, now: Now) {
        if matches!(self.leadership, Leadership::Leader(_)) {
            self.bootstrap(now);
        }
    }

    fn note_leaders(&mut self, now: Now) {
        let Leadership::Leader(office) = &mut self.leadership else {
            return;
        };
        if now.moment < office.next_note {
            return;
        }
        office.next_note = now.moment.after(NOTE_INTERVAL);
        let regions: Vec<_> = office.to_note.iter().take(NOTES_MAX).copied().collect();
        let mut leaders = Vec::new();
        for region in regions {
            office.to_note.remove(&region);
            let Some(lead) = office.reports.lead(region) else {
                continue;
            };
            let noted = self.cluster.leader_hint(region);
            if noted.is_none_or(|noted| noted.term < lead.term.0) {
                leaders.push(LeaderHint {
                    region_id: region.0,
                    peer: Some(lead.peer),
                    term: lead.term.0,
                });
            }
        }
        if !leaders.is_empty() {
            office.writing.queue(
                Operation::NoteLeaders(NoteLeaders { leaders }),
                Purpose::Nothing,
            );
        }
    }
}
