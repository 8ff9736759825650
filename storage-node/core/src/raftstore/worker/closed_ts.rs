//! Runs the [closing rounds](crate::closed_ts::round) of a worker's leaders, with one message per step
//! and store.
//!
//! Stores shard their regions differently, so any worker answers for all of its store's replicas,
//! from their views. Nothing is resent, because the next round replaces a lost one.

use super::worker_core::WorkerCore;
use crate::closed_ts::demand::Interest;
use crate::closed_ts::demand::ServedBy;
use crate::closed_ts::quorum::{ByStore, Candidate, OpenRound};
use crate::closed_ts::replica::ClosedAtIndex;
use crate::closed_ts::round::{ClosingRound, Scope, Unwatched};
use crate::region::view::RegionView;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::id::{Index, RegionId, StoreId};
use yadkv_proto::metapb;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::{Closing, ClosingRegion, ClosingStep, Envelope};

/// The number of `Track` proposals per round, so that a wide watch wakes its regions gradually.
const TRACKS_MAX: usize = 64;

/// The rounds that wait for confirmations, by timestamp.
#[derive(Default)]
pub(super) struct OpenRounds {
    open: BTreeMap<Ts, OpenRound<Arc<RegionView>>>,
}

fn other_peers(view: &RegionView) -> impl Iterator<Item = &metapb::Peer> {
    view.region()
        .peers
        .iter()
        .filter(|peer| peer.id != view.peer().id)
}

impl OpenRounds {
    pub(super) fn start(&mut self, worker: &mut WorkerCore, round: &ClosingRound, now: Now) {
        self.open.retain(|_, open| !open.has_timed_out(now.moment));
        forward_demand(worker, round, now.moment);
        // This store is part of the quorum, so its own floor must survive a restart too.
        if !worker.shared.store_state.stamps.join_round(round.ts) {
            return;
        }
        let watched = &round.scope.watched;
        let mut candidates = Vec::new();
        let mut asks = ByStore::new();
        let mut tracks = 0;
        for position in positions_in(worker, &round.scope) {
            let peer = &mut worker.peers[position];
            let Some(promise) = peer
                .is_leader()
                .then(|| peer.prepare_promise(round.ts))
                .flatten()
            else {
                continue;
            };
            let region = peer.id();
            let ask = ClosingRegion {
                id: region.0,
                term: peer.node().term().0,
                ..ClosingRegion::default()
            };
            let view = peer.view();
            candidates.push(Candidate::new(
                view.clone(),
                promise,
                ask,
                other_peers(view),
                &mut asks,
            ));
            if let Some(track) =
                peer.recording
                    .on_demand(&peer.core, round, watched.get(&region), now.moment)
                && tracks < TRACKS_MAX
            {
                tracks += 1;
                worker.wake(region, now);
                let peer = &mut worker.peers[position];
                peer.recording.propose_track(&mut peer.core, track, now);
                worker.touched.push(region);
            }
        }
        send_closing(worker, ClosingStep::Ask, round.ts, asks, now.moment);
        let open = OpenRound::new(candidates, now.moment);
        self.publish_confirmed(worker, round.ts, open, now.moment);
    }

    pub(super) fn on_message(
        &mut self,
        worker: &mut WorkerCore,
        from: StoreId,
        mut message: Closing,
        now: Moment,
    ) {
        let store_state = &worker.shared.store_state;
        let ts = Ts(message.ts);
        let view = |region: &ClosingRegion| store_state.regions.get(RegionId(region.id));
        match message.step() {
            // A voter publishes its term and then reads the floor, so this does the opposite.
            ClosingStep::Ask if store_state.stamps.join_round(ts) => {
                message.regions.retain(|region| {
                    view(region).is_some_and(|view| {
                        view.raft().term().0 == region.term && !view.lifecycle().is_stopped()
                    })
                });
                send_closing(
                    worker,
                    ClosingStep::Confirm,
                    ts,
                    [(from, message.regions)].into(),
                    now,
                );
            }
            // The floor is not yet durable. A later round finds a higher bound.
            ClosingStep::Ask => {}
            ClosingStep::Confirm => {
                if let Some(mut open) = self.open.remove(&ts) {
                    open.count(from, &message.regions);
                    self.publish_confirmed(worker, ts, open, now);
                }
            }
            ClosingStep::Publish => {
                for region in &message.regions {
                    // Under another version this replica has other keys, for which the leader has promised
                    // nothing.
                    if let Some(view) = view(region).filter(|view| view.version() == region.version)
                    {
                        view.closed_ts().promise(ClosedAtIndex {
                            ts: Ts(ts.0.saturating_sub(region.behind)),
                            index: Index(region.index),
                        });
                    }
                }
            }
            ClosingStep::Demand => {
                let regions = message.regions.iter().map(|region| Interest {
                    region: RegionId(region.id),
                    needs_history: region.record,
                });
                store_state.demand.renew(
                    ServedBy::Follower,
                    regions,
                    Duration::from_millis(message.interval_ms.into()),
                    now,
                );
            }
        }
    }

    /// Publishes the promises that have a quorum, and keeps the round open for the others.
    fn publish_confirmed(
        &mut self,
        worker: &mut WorkerCore,
        ts: Ts,
        mut open: OpenRound<Arc<RegionView>>,
        now: Moment,
    ) {
        let mut published = ByStore::new();
        for Candidate {
            id, view, promise, ..
        } in open.take_confirmed()
        {
            assert!(promise.ts <= ts, "the quorum has confirmed only {ts}");
            view.closed_ts().promise(promise);
            let region = ClosingRegion {
                id,
                version: view.version(),
                index: promise.index.0,
                behind: ts.0 - promise.ts.0,
                ..ClosingRegion::default()
            };
            for peer in other_peers(&view) {
                published
                    .entry(StoreId(peer.store_id))
                    .or_default()
                    .push(region);
            }
        }
        send_closing(worker, ClosingStep::Publish, ts, published, now);
        if open.is_waiting() {
            self.open.insert(ts, open);
        }
    }
}

/// Returns the positions of a round's peers, in the order of their region ids.
fn positions_in(worker: &WorkerCore, scope: &Scope) -> Vec<usize> {
    let watched = scope.watched.keys().copied();
    let regions: BTreeSet<_> = match scope.unwatched {
        Unwatched::None => watched.collect(),
        Unwatched::Awake => watched
            .chain(worker.awake().map(|peer| peer.id()))
            .collect(),
        Unwatched::All => return (0..worker.peers.len()).collect(),
    };
    regions
        .iter()
        .filter_map(|region| worker.peers.get_index_of(region))
        .collect()
}

/// Tells the leaders about the watches that their followers serve here.
fn forward_demand(worker: &mut WorkerCore, round: &ClosingRound, now: Moment) {
    let mut demands = ByStore::new();
    for (region, wanted) in round
        .scope
        .watched
        .iter()
        .filter(|(_, wanted)| now < wanted.local)
    {
        let follower = worker.peer(*region).filter(|peer| !peer.is_leader());
        if let Some(leader) = follower.and_then(|peer| peer.view().leader()) {
            let demand = ClosingRegion {
                id: region.0,
                record: now < wanted.history,
                ..ClosingRegion::default()
            };
            demands
                .entry(StoreId(leader.store_id))
                .or_default()
                .push(demand);
        }
    }
    send_closing(worker, ClosingStep::Demand, round.ts, demands, now);
}

fn send_closing(
    worker: &mut WorkerCore,
    step: ClosingStep,
    ts: Ts,
    messages: ByStore,
    now: Moment,
) {
    let at = |store: StoreId| {
        Some(metapb::Peer {
            store_id: store.0,
            ..metapb::Peer::default()
        })
    };
    let interval_ms = worker
        .shared
        .store_state
        .demand
        .interval(ServedBy::Local, now)
        .as_millis() as u32;
    for (store, regions) in messages
        .into_iter()
        .filter(|(_, regions)| !regions.is_empty())
    {
        worker.effects.send.push(Envelope {
            // This routes a confirmation to the worker that has asked for it.
            region_id: regions[0].id,
            from: at(worker.shared.store),
            to: at(store),
            closing: Some(Box::new(Closing {
                step: step.into(),
                ts: ts.0,
                regions,
                interval_ms,
            })),
            ..Envelope::default()
        });
    }
}
