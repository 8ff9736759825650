//! Finds the backups that have all objects for the [chosen](super::choose) times, and announces the result.
//!
//! The chosen time is restored or refused. Only with `or_earlier` does it give way to an earlier one if objects are
//! missing, as they are in a copy that was made while the repository was in use.

use super::choose::{self, Wanted};
use super::points;
use crate::error::{Error, Result};
use crate::job::claim::{Claim, listing};
use crate::job::metadata::labels;
use crate::repository::Repository;
use crate::repository::catalog::removed;
use crate::repository::inventory::KeySpace;
use crate::repository::survey::{Found, Survey};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use yadkv_proto::accesspb::Policy;
use yadkv_proto::backuppb::{Backup, ClusterMetadata, Job, RestoreSpec};
use yadkv_proto::ts::Ts;

/// A key space, and the contents from which it is read. `wanted` names their backup.
pub(super) struct Source {
    pub(super) wanted: Wanted,
    pub(super) found: Found,
    pub(super) is_deleted: bool,
}

pub(super) struct Selected {
    pub(super) sources: Vec<Source>,
    /// The metadata whose settings and rules are restored.
    pub(super) metadata: Arc<ClusterMetadata>,
    /// The newest access policy in the destination, whatever time is restored. An earlier one would bring back the grants
    /// and certificates that have been revoked since.
    pub(super) policy: Option<SavedPolicy>,
    /// The cluster that has taken the backups.
    pub(super) cluster_id: u64,
}

#[derive(Clone)]
pub(super) struct SavedPolicy {
    pub(super) backup_id: u64,
    pub(super) policy: Policy,
}

impl Selected {
    pub(super) fn backup_ids(&self) -> BTreeSet<u64> {
        self.sources
            .iter()
            .map(|one| one.wanted.backup_id)
            .collect()
    }
}

/// The catalog, and what the restore wants from it.
struct Search<'a> {
    survey: Survey<'a>,
    wanted: Vec<Wanted>,
    notes: Vec<String>,
    cluster_id: u64,
    /// True if an earlier attempt has made the choice.
    is_recorded: bool,
}

/// Returns the backups that [`run`] selects unless they are damaged or newer ones appear.
pub(super) async fn expected_backups(
    claim: &Claim,
    repository: &Repository,
    spec: &RestoreSpec,
) -> Result<BTreeSet<u64>> {
    let Search { survey, wanted, .. } = Search::new(&claim.job(), repository, spec).await?;
    let backup_id = |one: &Wanted| {
        let period = survey.first_candidate(one.key_space, one.ts, |backup| allows(one, backup))?;
        Some(survey.inventory.entries[period.entry].backup.id)
    };
    Ok(wanted.iter().filter_map(backup_id).collect())
}

/// Selects the data to restore. Once the job has recorded it, it is the same in every attempt.
pub(super) async fn run(
    claim: &Claim,
    repository: &Repository,
    spec: &RestoreSpec,
) -> Result<Selected> {
    let mut search = Search::new(&claim.job(), repository, spec).await?;
    let sources = search.find_all(spec).await?;
    let inventory = &search.survey.inventory;
    // The settings and rules come from a backup of the whole cluster, if there is one.
    let rank = |source: &&Source| {
        let backup = &inventory.entries[source.found.entry].backup;
        (backup.is_whole(), source.wanted.ts, backup.id)
    };
    let Some(main) = sources.iter().max_by_key(rank) else {
        let id = claim.job().backup_id;
        return Err(Error::Refused(format!(
            "the destination no longer has backup {id}: see `yadkv backup list`"
        )));
    };
    let metadata = main.found.metadata.clone();
    let with_policy = inventory.entries.iter().filter_map(|entry| {
        Some((
            &entry.backup,
            entry.metadata.as_ref().ok()?.policy.as_ref()?,
        ))
    });
    let newest = with_policy.max_by_key(|(backup, _)| backup.end_ts());
    let policy = newest.map(|(backup, policy)| SavedPolicy {
        backup_id: backup.id,
        policy: policy.clone(),
    });
    if !search.is_recorded {
        let wanted = Vec::from_iter(sources.iter().map(|one| one.wanted.clone()));
        points::record(claim, spec, inventory, &wanted, main.wanted.backup_id)?;
        for point in points::group(&wanted) {
            let time = inventory.clock.describe(Ts(point.ts));
            let text = format!(
                "the data is that of {time}, from backup {}",
                point.backup_id
            );
            claim.note_all(listing(&text, labels(&point.selection.unwrap_or_default())));
        }
        search.notes.into_iter().for_each(|note| claim.warn(note));
    }
    Ok(Selected {
        sources,
        metadata,
        policy,
        cluster_id: search.cluster_id,
    })
}

fn allows(wanted: &Wanted, backup: &Backup) -> bool {
    wanted.backup_id == 0 || wanted.backup_id == backup.id
}

fn has_time(spec: &RestoreSpec) -> bool {
    spec.at_ts != 0 || spec.at_ms != 0
}

impl<'a> Search<'a> {
    async fn new(job: &Job, repository: &'a Repository, spec: &RestoreSpec) -> Result<Self> {
        let mut spec = spec.clone();
        let mut notes = Vec::new();
        let (catalog, damage) = match repository.read_catalog().await {
            Ok(catalog) => (catalog, None),
            Err(Error::Corrupt(problem)) => match repository.salvage_catalog().await {
                // No earlier manifest helps, and the first problem is the one to repair.
                Err(Error::Corrupt(_)) => return Err(Error::Corrupt(problem)),
                salvaged => (salvaged?, Some(problem)),
            },
            Err(error) => return Err(error),
        };
        let mut backups = catalog.backups.clone();
        if let Some(problem) = &damage {
            if has_time(&spec) {
                // A lost manifest may have had a backup that is closer to the time.
                spec.or_earlier = false;
            } else if job.read_ts == 0 && spec.backup_id == 0 {
                if !spec.or_earlier || !repository.ends_early(&catalog).await? {
                    return Err(doubt(problem, &backups));
                }
                notes.push(format!("warning: {problem}, so later backups are unknown"));
            }
        }
        if !job.fenced.is_empty() {
            // The job's pins have kept the files of a backup that was removed while it ran.
            backups.extend(removed(&catalog).cloned());
        }
        let range = spec.range.clone().unwrap_or_default().into();
        let mut survey = Survey::new(repository, backups, range).await?;
        // A part of a keyspace never stands in for the whole, unless the operator names both the backup and the keyspace.
        if let Some(selection) = &spec.selection {
            survey
                .inventory
                .list_parts(spec.backup_id, &selection.keyspaces);
        }
        // An earlier attempt may have loaded rows, and a new choice could have a newer time.
        if let Some(wanted) = points::recorded(job, &spec, &survey.inventory) {
            return Ok(Self {
                survey,
                wanted,
                notes,
                cluster_id: catalog.cluster_id,
                is_recorded: true,
            });
        }
        // A backup that cannot be read may be the reason for a refusal.
        let entries = survey.inventory.entries.iter();
        let unreadable = entries.rev().find_map(|entry| entry.metadata.clone().err());
        let choice = match (choose::run(&survey.inventory, &spec), damage.or(unreadable)) {
            (Err(refusal), Some(problem)) => {
                return Err(Error::Corrupt(format!("{problem}; {refusal}")));
            }
            (choice, _) => choice?,
        };
        notes.extend(choice.notes);
        Ok(Self {
            survey,
            wanted: choice.wanted,
            notes,
            cluster_id: catalog.cluster_id,
            is_recorded: false,
        })
    }

    async fn find_all(&mut self, spec: &RestoreSpec) -> Result<Vec<Source>> {
        let may_fall_back = !self.is_recorded && spec.or_earlier;
        let mut sources = Vec::new();
        let mut lost = Vec::new();
        // The key spaces that get an earlier time, by the object that is the reason.
        let mut earlier = BTreeMap::<String, Vec<String>>::new();
        let mut intact_until = Ts::MAX;
        for mut wanted in self.wanted.clone() {
            let key_space = wanted.key_space;
            let latest = wanted.ts;
            let earliest = if may_fall_back { Ts::ZERO } else { latest };
            let is_allowed = |backup: &Backup| allows(&wanted, backup);
            let Some(found) = self
                .survey
                .find(key_space, earliest, latest, is_allowed)
                .await?
            else {
                lost.push(wanted);
                continue;
            };
            assert!(
                (earliest..=latest).contains(&found.ts),
                "a restore takes only a time that it has asked for"
            );
            if found.ts < latest {
                let problem = self.survey.problem(key_space, latest);
                earlier.entry(problem).or_default().push(wanted.label());
                intact_until = intact_until.min(found.ts);
            }
            let inventory = &self.survey.inventory;
            wanted.ts = found.ts;
            wanted.backup_id = inventory.entries[found.entry].backup.id;
            sources.push(Source {
                is_deleted: inventory.deleted_ts(key_space).is_some(),
                wanted,
                found,
            });
        }
        for (problem, labels) in earlier {
            let text = format!("warning: {problem}, so these get an earlier time");
            self.notes.extend(listing(&text, labels));
        }
        let is_whole = spec
            .selection
            .as_ref()
            .is_none_or(|selection| selection.is_all());
        for wanted in lost {
            // The first backup of a new key space can lie in the part that a copy lacks.
            if !is_whole || self.first_ts(wanted.key_space) <= intact_until {
                return Err(self.refusal(&wanted).await?);
            }
            let label = wanted.label();
            let problem = self.survey.problem(wanted.key_space, wanted.ts);
            self.notes.push(format!(
                "warning: {label} is not restored, because {problem}"
            ));
        }
        // Every attempt must divide the work in the same order.
        sources.sort_by_key(|source| source.wanted.key_space);
        Ok(sources)
    }

    fn first_ts(&self, key_space: KeySpace) -> Ts {
        let periods = self.survey.inventory.periods(key_space);
        periods
            .iter()
            .map(|period| period.from)
            .min()
            .unwrap_or(Ts::ZERO)
    }

    async fn refusal(&mut self, wanted: &Wanted) -> Result<Error> {
        let inventory = &self.survey.inventory;
        if !inventory
            .entries
            .iter()
            .any(|entry| allows(wanted, &entry.backup))
        {
            return Ok(Error::Refused(format!(
                "the destination no longer has backup {}: see `yadkv backup list`",
                wanted.backup_id
            )));
        }
        let problem = self.survey.problem(wanted.key_space, wanted.ts);
        let label = wanted.label();
        let time = inventory.clock.describe(wanted.ts);
        let is_allowed = |backup: &Backup| allows(wanted, backup);
        let intact = self
            .survey
            .find(wanted.key_space, Ts::ZERO, wanted.ts, is_allowed);
        let advice = match intact.await? {
            Some(found) => format!(
                "pass --or-earlier to take {}",
                self.survey.inventory.clock.describe(found.ts)
            ),
            None => "--keyspace and --at select other data".into(),
        };
        Ok(Error::Corrupt(format!(
            "{problem}, so {label} cannot be restored to {time}: `yadkv backup verify` names all damaged objects, and {advice}"
        )))
    }
}

/// Returns the refusal to take the newest backup of a catalog that may not be the newest.
fn doubt(problem: &str, backups: &[Backup]) -> Error {
    let mut message = problem.to_owned();
    if let Some(Backup { id, .. }) = backups.iter().rfind(|backup| backup.complete) {
        message +=
            &format!("; the newest backup that is still listed can be restored with --backup {id}");
    }
    Error::Corrupt(
        message + "; `yadkv backup repair --dry-run` shows what a repair of the catalog gives up",
    )
}
