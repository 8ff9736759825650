//! Compares the times that a repository advertises with the model, by reading them as a restore does.

use crate::check::changes::{Keys, SharedModel};
use crate::random::Random;
use crate::world::World;
use bytes::Bytes;
use futures::executor::block_on;
use std::collections::BTreeSet;
use std::time::Duration;
use yadkv_backup::repository::catalog::chain;
use yadkv_backup::repository::coverage::range_of;
use yadkv_backup::repository::state::{Contents, StateReader};
use yadkv_backup::repository::time_set::{TimeRange, TimeSet};
use yadkv_backup::repository::{Repository, timeline};
use yadkv_client::DEFAULT_KEYSPACE;
use yadkv_proto::backuppb::{Backup, Row, Space};
use yadkv_proto::key::KeyRange;
use yadkv_proto::time::ts_elapsed;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::DataKind;

const RAW: Space = Space {
    keyspace: Some(0),
    txn: false,
};
/// The number of random times per window and check, besides its ends.
const SAMPLES: usize = 2;
/// The size of a change file, from which the reader derives its memory. It makes for several passes.
const FILE_BYTES: u64 = 300;
/// The most by which a raw key may be gone before its expiry, because of the stores' clock errors.
const EXPIRY_SLACK_MS: u64 = 120_000;

pub(super) struct Checker {
    repository: Repository,
    model: SharedModel,
    keep: Duration,
    random: Random,
    /// The times that have been found to be correct, and must stay restorable for `keep`.
    checked: BTreeSet<u64>,
    /// The timestamps and first keys of the raw bases that have been compared.
    checked_bases: BTreeSet<(u64, Bytes)>,
    status: Status,
}

/// A summary of the checks so far.
#[derive(Clone, Copy, Default)]
pub(super) struct Status {
    pub(super) backups: usize,
    pub(super) points: usize,
    pub(super) has_incremental: bool,
    /// The newest time that a continuous backup has advertised, and whether one has had a gap.
    pub(super) continuous_ts: u64,
    pub(super) has_gap: bool,
}

/// Returns the times that a backup lists for keyspace DEFAULT.
pub(super) fn restorable(backup: &Backup) -> TimeSet {
    let mut windows = timeline::decode(&backup.windows);
    windows
        .remove(&Some(DEFAULT_KEYSPACE.into()))
        .unwrap_or_default()
}

pub(super) fn state_of(rows: Vec<Row>) -> Keys {
    let entry = |row: Row| {
        let expiry = (row.expires_ms != 0).then_some(row.expires_ms);
        (row.key, (row.value.unwrap_or_default(), expiry))
    };
    rows.into_iter().map(entry).collect()
}

impl Checker {
    pub(super) fn new(
        repository: Repository,
        model: SharedModel,
        keep: Duration,
        seed: u64,
    ) -> Self {
        Self {
            repository,
            model,
            keep,
            random: Random::new(seed),
            checked: BTreeSet::new(),
            checked_bases: BTreeSet::new(),
            status: Status::default(),
        }
    }

    /// Checks the repository, which cannot change meanwhile.
    pub(super) fn check(&mut self, world: &World) -> Result<Status, String> {
        let mut backups = block_on(self.repository.catalog())
            .unwrap_or_default()
            .backups;
        backups.retain(|backup| backup.complete);
        self.check_retention(&backups, world)?;
        for backup in &backups {
            let unreadable =
                |error| format!("backup {} is advertised but unreadable: {error}", backup.id);
            let chain = chain(&backups, backup).map_err(unreadable)?;
            let index = block_on(self.repository.index(&chain)).map_err(unreadable)?;
            let bases = index.pieces.clone();
            let contents = Contents::new(index);
            // Few windows begin with a raw base, and later changes hide a wrong timestamp of one.
            for base in bases
                .iter()
                .filter(|base| base.exact && base.space == Some(RAW))
            {
                if self.checked_bases.insert((base.ts, range_of(base).start)) {
                    self.compare(&contents, RAW, &range_of(base), base.ts)?;
                }
            }
            let windows = restorable(backup);
            for window in windows.intervals() {
                for ts in self.sample(*window) {
                    self.check_point(&contents, ts)?;
                }
            }
            self.status.has_incremental |= backup.parent != 0;
            if backup.continuous
                && let Some(to) = windows.last()
            {
                self.status.continuous_ts = self.status.continuous_ts.max(to.0);
                self.status.has_gap |= windows.intervals().len() > 1;
            }
        }
        self.status.backups = self.status.backups.max(backups.len());
        Ok(self.status)
    }

    fn check_retention(&self, backups: &[Backup], world: &World) -> Result<(), String> {
        let bounds = world
            .pds
            .iter()
            .filter_map(|pd| Some(pd.process.as_ref()?.member.cluster().tso_bound_ms()));
        // Pruning has used a timestamp below the bound, but a member that has just restarted may lack it.
        let (Some(bound_ms), Some(_)) = (bounds.max(), world.pd_leader()) else {
            return Ok(());
        };
        let now = yadkv_proto::job::first_ts(bound_ms + 1000);
        let windows = Vec::from_iter(backups.iter().map(restorable));
        let mut retained = self
            .checked
            .iter()
            .filter(|ts| ts_elapsed(**ts, now) < self.keep);
        match retained.find(|ts| windows.iter().all(|set| set.around(Ts(**ts)).is_none())) {
            Some(ts) => Err(format!("the retained time {ts} is no longer restorable")),
            None => Ok(()),
        }
    }

    /// Returns the ends of a window, and times at or just before random changes in it.
    fn sample(&mut self, window: TimeRange) -> BTreeSet<u64> {
        let from = window.from.0;
        let to = window.to.0;
        let model = self.model.lock();
        let all = KeyRange::default();
        let timelines = [DataKind::RawV2Data, DataKind::TxnV2Data]
            .into_iter()
            .flat_map(|kind| model.timelines(kind, &all));
        let changes = Vec::from_iter(
            timelines.flat_map(|(_, timeline)| timeline.range(from..=to).map(|(ts, _)| *ts)),
        );
        let mut times = BTreeSet::from([from, to]);
        for _ in (0..SAMPLES).filter(|_| !changes.is_empty()) {
            times.insert(from.max(self.random.pick(&changes) - self.random.below(2)));
        }
        times
    }

    fn check_point(&mut self, contents: &Contents, ts: u64) -> Result<(), String> {
        for txn in [false, true] {
            self.compare(contents, Space { txn, ..RAW }, &KeyRange::default(), ts)?;
        }
        self.checked.insert(ts);
        self.status.points = self.checked.len();
        Ok(())
    }

    fn compare(
        &self,
        contents: &Contents,
        space: Space,
        range: &KeyRange,
        ts: u64,
    ) -> Result<(), String> {
        let found = block_on(self.read(contents, space, range, ts));
        let found =
            found.map_err(|error| format!("time {ts} is advertised but unreadable: {error}"))?;
        let mut expected = self
            .model
            .lock()
            .state_at(DataKind::of(space.txn, true), ts);
        // A base lacks the keys that had expired by its region's clock.
        let may_be_gone = |ms| ms < yadkv_proto::job::physical_ms(ts) + EXPIRY_SLACK_MS;
        expected.retain(|key, (_, expiry)| {
            range.contains(key) && (!expiry.is_some_and(may_be_gone) || found.contains_key(key))
        });
        let mut keys = found.keys().chain(expected.keys());
        let Some(key) = keys.find(|key| found.get(*key) != expected.get(*key)) else {
            return Ok(());
        };
        let found = found.get(key);
        let expected = expected.get(key);
        Err(format!(
            "the backup differs from the model at {ts}: {key:?} is {found:?} instead of {expected:?}"
        ))
    }

    async fn read(
        &self,
        contents: &Contents,
        space: Space,
        range: &KeyRange,
        ts: u64,
    ) -> yadkv_backup::Result<Keys> {
        let state = contents.state(space, range, Ts(ts))?;
        let mut reader = StateReader::new(&self.repository, &state, range.clone(), FILE_BYTES);
        let mut rows = Vec::new();
        while let Some(row) = reader.next_row().await? {
            rows.push(row);
        }
        Ok(state_of(rows))
    }
}
