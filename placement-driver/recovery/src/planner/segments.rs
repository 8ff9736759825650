//! Divides the key space at every boundary that any store or PD knows.
//!
//! The stores' descriptors come from different times, so they overlap. Within one **segment**, all keys
//! have the same descriptors.
//!
//! ```text
//! store 2, version 1    g ───────────────────── z
//! store 3, version 2                m ───────── z
//! PD, version 2         g ───────── m ───────── z
//! segments              │ store 2   │ stores 2, 3
//! ```

use bytes::Bytes;
use std::collections::BTreeSet;
use yadkv_placement_core::cluster::bootstrap;
use yadkv_placement_core::cluster::region_map::epoch_of;
use yadkv_proto::epoch;
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::Region;
use yadkv_proto::quorum::has_quorum;
use yadkv_proto::recoverypb::{Inventory, Replica, Survivor};

pub(super) struct Segment<'a> {
    pub(super) range: KeyRange,
    /// The newest committed descriptor of these keys.
    pub(super) newest: Option<&'a Region>,
    /// At most one per store.
    pub(super) copies: Vec<StoreCopy<'a>>,
}

/// The data that one store has of a segment.
#[derive(Clone, Copy)]
pub(super) struct StoreCopy<'a> {
    pub(super) store_id: u64,
    pub(super) log_salvaged: bool,
    /// True if old copies have formed a quorum, whose log may have branched off from the real one.
    pub(super) is_diverged: bool,
    pub(super) replica: &'a Replica,
    pub(super) survivor: &'a Survivor,
}

pub(super) fn is_log_salvaged(store: &Inventory) -> bool {
    store
        .record
        .as_ref()
        .is_some_and(|record| record.log_salvaged)
}

/// Returns segments that tile the key space. `map` has PD's descriptors, if there is a PD.
pub(super) fn divide<'a>(stores: &'a [Inventory], map: &'a [Region]) -> Vec<Segment<'a>> {
    let replicas = stores.iter().flat_map(|store| &store.replicas);
    let committed = replicas.map(Replica::descriptor).chain(map);
    let survivors = stores
        .iter()
        .flat_map(|store| &store.survivors)
        .map(Survivor::descriptor);
    let bounds = committed
        .clone()
        .chain(survivors)
        .flat_map(|region| [&region.start_key, &region.end_key]);
    let starts: BTreeSet<Bytes> = bounds
        .cloned()
        .chain(bootstrap::boundaries(&[]))
        .chain([Bytes::new()])
        .collect();
    let ends = starts.iter().skip(1).cloned().chain([Bytes::new()]);
    let segment = |(start, end): (&Bytes, Bytes)| Segment {
        range: KeyRange::new(start.clone(), end),
        newest: None,
        copies: Vec::new(),
    };
    let mut segments: Vec<_> = starts.iter().zip(ends).map(segment).collect();
    // The survivors' descriptors add only boundaries, because they may never have been committed.
    for region in committed {
        for segment in within(&mut segments, KeyRange::of(region)) {
            if segment
                .newest
                .is_none_or(|known| epoch::compare(&epoch_of(region), &epoch_of(known)).is_gt())
            {
                segment.newest = Some(region);
            }
        }
    }
    let has_served = |store: &&Inventory| {
        store
            .record
            .as_ref()
            .is_some_and(|record| record.has_served)
    };
    let served = BTreeSet::from_iter(stores.iter().filter(has_served).map(|store| store.store_id));
    for store in stores {
        for survivor in &store.survivors {
            for segment in within(&mut segments, survivor.range()) {
                // An uncommitted split or merge gives a survivor other bounds than its replica, so
                // the two are matched by key.
                let after = store
                    .replicas
                    .partition_point(|one| one.descriptor().start_key <= segment.range.start);
                segment
                    .copies
                    .extend(store.replicas[..after].last().map(|replica| StoreCopy {
                        store_id: store.store_id,
                        log_salvaged: is_log_salvaged(store),
                        is_diverged: served.contains(&store.store_id)
                            && has_quorum(replica.descriptor(), |peer| {
                                served.contains(&peer.store_id)
                            }),
                        replica,
                        survivor,
                    }));
            }
        }
    }
    segments
}

fn within<'s, 'a>(
    segments: &'s mut [Segment<'a>],
    range: KeyRange,
) -> impl Iterator<Item = &'s mut Segment<'a>> {
    let first = segments.partition_point(|segment| segment.range.start < range.start);
    segments[first..]
        .iter_mut()
        .take_while(move |segment| range.contains(&segment.range.start))
}
