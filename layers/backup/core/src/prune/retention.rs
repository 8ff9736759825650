//! Decides which backups have expired.
//!
//! A backup stays for as long as any of these rules keeps it:
//!
//! | rule | time |
//! |---|---|
//! | It is younger than the request's retention time. | from its newest time, or from its undeletion |
//! | Its schedule keeps it for longer. | the schedule's current retention time |
//! | It has the newest time of a key space. | for ever |
//! | It has a key space whose newest backup turns out to be damaged when it is read back. | for as long as that lasts |
//! | Among the backups of its schedule, it has the newest time of a deleted keyspace. | from the deletion |
//! | It is the newest backup of the whole cluster, or of a schedule that exists. | for ever |
//! | It is pinned, or a backup that stays continues it. | for as long as that lasts |
//!
//! With a retention time of 7 days, a full backup that is 10 days old stays while an incremental one of
//! 5 days continues it. If no further backup succeeds, both stay for ever, because they have the newest time.

use crate::error::Result;
use crate::planted::{self, Planted};
use crate::repository::Repository;
use crate::repository::catalog::removed;
use crate::repository::inventory::Period;
use crate::repository::survey::Survey;
use crate::verify::Verifier;
use std::collections::{BTreeMap, BTreeSet};
use yadkv_client::Client;
use yadkv_proto::backuppb::{Backup, Manifest, PruneSpec, Schedule};
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;

/// The default grace period. It is also the age at which an incomplete backup counts as abandoned, and
/// at which an unreferenced object or a replaced manifest can no longer belong to a running job.
pub const DAY_MS: u64 = 86_400_000;

/// All backup schedules of a cluster.
#[derive(Clone, Debug)]
pub struct Schedules {
    pub cluster_id: u64,
    pub all: Vec<Schedule>,
}

impl Schedules {
    /// Returns `None` if the caller may not see the schedules.
    pub async fn read(client: &Client) -> Result<Option<Self>> {
        let table = client.admin().job_table(true).await?;
        Ok(table.has_all_schedules.then(|| Self {
            cluster_id: client.cluster_id(),
            all: table.schedules,
        }))
    }

    /// Returns the time for which a schedule keeps its backups, or `None` if there is no such schedule.
    pub fn keep_ms(&self, name: &str) -> Option<u64> {
        let schedule = self.all.iter().find(|one| one.name == name)?;
        match schedule.backup.as_ref().map_or(0, |spec| spec.keep_ms) {
            0 => Some(u64::MAX),
            keep_ms => Some(keep_ms),
        }
    }
}

/// One run of pruning.
#[derive(Clone, Debug, Default)]
pub struct Request {
    pub spec: PruneSpec,
    /// Unless these are the schedules of the repository's cluster, no scheduled backup expires.
    pub schedules: Option<Schedules>,
    /// If it is set, only the backups of this schedule expire.
    pub only_schedule: Option<String>,
    pub now_ms: u64,
}

/// The decision about the backups of one catalog.
pub(super) struct Expiry {
    /// The entries that have expired, unless a remaining backup continues them.
    expired: BTreeMap<u64, Backup>,
    /// The backups that would have expired without their schedules.
    pub(super) kept_by_schedules: Vec<u64>,
    /// The problems of the newest backups for which older ones stay.
    pub(super) damage: Vec<String>,
}

/// The backups that stay because they are the newest of their kind.
#[derive(Default)]
struct Newest {
    kept: BTreeSet<u64>,
    /// For each backup that has the newest time of some key spaces, all backups of those.
    fallbacks: BTreeMap<u64, BTreeSet<u64>>,
}

struct Rules<'a> {
    request: &'a Request,
    schedules: Option<&'a Schedules>,
}

impl Rules<'_> {
    /// Returns the time for which a schedule keeps its backups, if it may exist.
    fn schedule_keep_ms(&self, name: &str) -> Option<u64> {
        match self.schedules {
            _ if name.is_empty() => None,
            Some(schedules) => schedules.keep_ms(name),
            // The schedules are unknown, so this one may keep its backups for ever.
            None => Some(u64::MAX),
        }
    }

    /// Returns the retention time of the backups of a schedule, or of those without one.
    fn keep_ms(&self, schedule: &str) -> u64 {
        let Request {
            spec,
            only_schedule,
            ..
        } = self.request;
        if only_schedule.as_ref().is_some_and(|only| only != schedule) {
            return u64::MAX;
        }
        if spec.ignore_schedules || planted::is(Planted::ScheduleKeepIgnored) {
            return spec.keep_ms;
        }
        spec.keep_ms
            .max(self.schedule_keep_ms(schedule).unwrap_or(0))
    }

    fn is_over(&self, since_ms: u64, keep_ms: u64) -> bool {
        since_ms.saturating_add(keep_ms) <= self.request.now_ms
    }
}

impl Expiry {
    pub(super) async fn decide(
        verifier: &Verifier<'_>,
        catalog: &Manifest,
        request: &Request,
    ) -> Result<Self> {
        let schedules = request.schedules.as_ref();
        let rules = Rules {
            request,
            // Another cluster's schedule of the same name says nothing about these backups.
            schedules: schedules.filter(|known| known.cluster_id == catalog.cluster_id),
        };
        let mut expiry = Self {
            expired: BTreeMap::new(),
            kept_by_schedules: Vec::new(),
            damage: Vec::new(),
        };
        for backup in &catalog.backups {
            let since_ms = Ts(backup.end_ts()).physical_ms().max(backup.undeleted_ms);
            let has_expired = if backup.complete {
                rules.is_over(since_ms, rules.keep_ms(&backup.schedule))
            } else {
                // A running job renews this time with each commit.
                rules.is_over(backup.updated_ms, DAY_MS)
            };
            if has_expired {
                expiry.expired.insert(backup.id, backup.clone());
            } else if backup.complete
                && request.only_schedule.is_none()
                && rules.is_over(since_ms, request.spec.keep_ms)
            {
                expiry.kept_by_schedules.push(backup.id);
            }
        }
        // By age alone, a cluster whose backups have stopped would lose its last one.
        if expiry.expired.values().any(|backup| backup.complete) {
            let newest = newest_backups(verifier.repository, catalog, &rules).await?;
            expiry.expired.retain(|id, _| !newest.kept.contains(id));
            expiry.read_back(verifier, catalog, &newest).await?;
        }
        Ok(expiry)
    }

    /// Keeps the older backups of each key space whose newest one cannot be restored. They may be its last copies.
    async fn read_back(
        &mut self,
        verifier: &Verifier<'_>,
        catalog: &Manifest,
        newest: &Newest,
    ) -> Result<()> {
        for backup in &catalog.backups {
            let Some(fallbacks) = newest.fallbacks.get(&backup.id) else {
                continue;
            };
            let removable = self.removable(catalog, &BTreeSet::new());
            if !removable.iter().any(|id| fallbacks.contains(id))
                || planted::is(Planted::PruneTrustsNewest)
            {
                continue;
            }
            if let Some(problem) = verifier.read_back(catalog, backup).await? {
                self.expired.retain(|id, _| !fallbacks.contains(id));
                self.damage.push(format!(
                    "backup {} is damaged, because {problem}",
                    backup.id
                ));
            }
        }
        Ok(())
    }

    /// Returns the backups to remove from a catalog, which may be newer than the one that was judged.
    pub(super) fn removable(&self, catalog: &Manifest, pinned: &BTreeSet<u64>) -> Vec<u64> {
        // A backup that has grown or been undeleted meanwhile is judged by the next run.
        let stays = |backup: &&Backup| self.expired.get(&backup.id) != Some(*backup);
        let staying = catalog.backups.iter().filter(stays).map(|backup| backup.id);
        let needed = with_ancestors(catalog, staying.chain(pinned.iter().copied()));
        let ids = catalog.backups.iter().map(|backup| backup.id);
        ids.filter(|id| !needed.contains(id)).collect()
    }
}

async fn newest_backups(
    repository: &Repository,
    catalog: &Manifest,
    rules: &Rules<'_>,
) -> Result<Newest> {
    let complete = || catalog.backups.iter().filter(|backup| backup.complete);
    let schedules = BTreeSet::from_iter(complete().map(|backup| &backup.schedule[..]));
    let rank = |backup: &&Backup| (backup.end_ts(), backup.ts);
    let mut newest = Newest::default();
    // It has the settings and the placement rules, and shows which keyspaces exist.
    let newest_whole = complete()
        .filter(|backup| backup.is_whole())
        .max_by_key(rank);
    newest.kept.extend(newest_whole.map(|backup| backup.id));
    for schedule in schedules
        .iter()
        .filter(|name| rules.schedule_keep_ms(name).is_some())
    {
        // Its job may be running, or its next backup may continue it.
        let own = complete().filter(|backup| backup.schedule == *schedule);
        newest
            .kept
            .extend(own.max_by_key(|backup| backup.ts).map(|backup| backup.id));
    }
    let survey = Survey::new(repository, catalog.backups.clone(), KeyRange::default()).await?;
    let inventory = survey.inventory;
    for key_space in inventory.key_spaces() {
        // `None` stands for all backups.
        let mut groups = vec![None];
        if let Some(deleted_ts) = inventory.deleted_ts(key_space) {
            let keeps =
                |name: &&&str| !rules.is_over(deleted_ts.physical_ms(), rules.keep_ms(name));
            groups = Vec::from_iter(schedules.iter().filter(keeps).map(|name| Some(*name)));
        }
        let periods = inventory.periods(key_space);
        let backup_of = |period: &Period| &inventory.entries[period.entry].backup;
        for group in groups {
            let is_member =
                |period: &&Period| group.is_none_or(|name| backup_of(period).schedule == name);
            let members = periods.iter().filter(is_member);
            if let Some(last) = members.max_by_key(|period| period.to) {
                let id = backup_of(last).id;
                newest.kept.insert(id);
                let fallbacks = newest.fallbacks.entry(id).or_default();
                fallbacks.extend(periods.iter().map(|period| backup_of(period).id));
            }
        }
    }
    Ok(newest)
}

/// Adds the backups that some others continue, whether or not they have been removed.
pub(super) fn with_ancestors(
    catalog: &Manifest,
    ids: impl IntoIterator<Item = u64>,
) -> BTreeSet<u64> {
    let backups = catalog.backups.iter().chain(removed(catalog));
    let parents = BTreeMap::from_iter(backups.map(|backup| (backup.id, backup.parent)));
    let mut all = BTreeSet::new();
    for mut id in ids {
        while id != 0 && all.insert(id) && !planted::is(Planted::ParentPruned) {
            id = parents.get(&id).copied().unwrap_or(0);
        }
    }
    all
}
