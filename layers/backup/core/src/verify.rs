//! Checks that the backups in a repository can be restored, and names every object that is corrupt or
//! missing.
//!
//! Only a verification reads all data files. It [marks] the corrupt ones, so that restores, incremental backups and copies
//! treat them like missing ones. It also marks what it has found intact, which pruning then need not read back.

use crate::error::{Error, Result};
use crate::repository::catalog::{chain, manifest_name};
use crate::repository::coverage::{Coverage, spaces};
use crate::repository::time_set::TimeRange;
use crate::repository::timeline;
use crate::repository::{Repository, Sizes, marks};
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use std::collections::BTreeMap;
use yadkv_proto::backuppb::{Backup, Index, Manifest, Object, Piece, VerifySpec};
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;

/// The number of problems that a report lists. It counts the others.
const PROBLEMS_MAX: usize = 100;
/// The number of earlier manifests that are read. A continuous backup writes thousands in a day.
const MANIFESTS_READ: u64 = 100;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The number of complete backups that were checked.
    pub backups: u64,
    /// The rows in the files that have been checked, and the size of their keys and values.
    pub rows: u64,
    pub bytes: u64,
    /// The value of `bytes` at the end.
    pub total_bytes: u64,
    pub problems: Vec<String>,
    pub problem_count: u64,
}

/// The data files that a verification reads.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Depth {
    Nothing,
    /// Those that no verification has read since they were written.
    Unverified,
    All,
}

impl Report {
    /// Records corruption as a problem, and passes other errors on.
    fn check<T>(&mut self, result: Result<T>) -> Result<Option<T>> {
        match result {
            // Every backup that continues a damaged one meets the same problem.
            Err(Error::Corrupt(problem)) if self.problems.contains(&problem) => Ok(None),
            Err(Error::Corrupt(problem)) => {
                self.problem_count += 1;
                self.problems
                    .extend((self.problems.len() < PROBLEMS_MAX).then_some(problem));
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    /// Returns the problems, or else a line that says what was checked.
    pub fn lines(&self) -> Vec<String> {
        if self.problems.is_empty() {
            vec![format!(
                "backups checked: {}; no object is corrupt or missing",
                self.backups
            )]
        } else {
            self.problems.clone()
        }
    }

    /// Returns an error if there is any problem.
    pub fn result(&self) -> Result<()> {
        match (self.problems.first(), self.problem_count) {
            (None, _) => Ok(()),
            (Some(first), 1) => Err(Error::Corrupt(first.clone())),
            (Some(first), count) => Err(Error::Corrupt(format!(
                "{count} problems; the first: {first}"
            ))),
        }
    }
}

/// Checks the manifests before the catalog, which are the fallback if it is lost.
pub(crate) async fn manifest_problems(
    repository: &Repository,
    catalog: &Manifest,
) -> Result<Vec<Error>> {
    let mut problems = Vec::new();
    let mut expected = catalog.first_sequence.max(catalog.repaired_sequence);
    for sequence in repository.sequences().await? {
        if !(expected..=catalog.sequence).contains(&sequence) {
            continue;
        }
        if sequence > expected {
            problems.push(Error::missing(&manifest_name(expected)));
        }
        if catalog.sequence - sequence <= MANIFESTS_READ {
            match repository.read_manifest(sequence).await {
                Ok(_) => {}
                Err(problem @ Error::Corrupt(_)) => problems.push(problem),
                Err(error) => return Err(error),
            }
        }
        expected = sequence + 1;
    }
    Ok(problems)
}

/// A verification. Its caller decides where the data files are read.
pub struct Verifier<'a> {
    pub repository: &'a Repository,
    /// Does the work of [`Repository::check_piece`].
    pub check_piece: &'a (dyn Fn(Piece) -> BoxFuture<'a, Result<()>> + Send + Sync),
    pub concurrency: usize,
    pub observe: &'a (dyn Fn(&Report) + Send + Sync),
}

impl Verifier<'_> {
    pub fn run(&self, spec: VerifySpec) -> BoxFuture<'_, Result<Report>> {
        Box::pin(async move {
            let mut report = Report::default();
            let catalog = match report.check(self.repository.catalog().await)? {
                Some(catalog) => catalog,
                None => match self.repository.salvage_catalog().await {
                    Err(Error::Corrupt(_)) => return Ok(report),
                    salvaged => salvaged?,
                },
            };
            for problem in manifest_problems(self.repository, &catalog).await? {
                report.check::<()>(Err(problem))?;
            }
            let is_wanted =
                |backup: &&Backup| backup.complete && [0, backup.id].contains(&spec.backup_id);
            let mut backups: Vec<_> = catalog.backups.iter().filter(is_wanted).collect();
            if let ([only], 1..) = (&backups[..], spec.backup_id) {
                backups = chain(&catalog.backups, only).unwrap_or(backups);
            }
            if backups.is_empty() && report.problems.is_empty() {
                return Err(Error::Refused(match spec.backup_id {
                    0 => "the destination has no complete backup".into(),
                    id => format!("the destination has no complete backup {id}"),
                }));
            }
            let depth = if spec.quick {
                Depth::Nothing
            } else {
                Depth::All
            };
            self.check_backups(&catalog, &backups, depth, &mut report)
                .await?;
            Ok(report)
        })
    }

    /// Checks a backup and its ancestors, without the files that have been verified. Returns the first problem.
    pub(crate) async fn read_back(
        &self,
        catalog: &Manifest,
        backup: &Backup,
    ) -> Result<Option<String>> {
        let mut report = Report::default();
        if let Some(lineage) = report.check(chain(&catalog.backups, backup))? {
            self.check_backups(catalog, &lineage, Depth::Unverified, &mut report)
                .await?;
        }
        Ok(report.problems.into_iter().next())
    }

    async fn check_backups(
        &self,
        catalog: &Manifest,
        backups: &[&Backup],
        depth: Depth,
        report: &mut Report,
    ) -> Result<()> {
        report.total_bytes = backups
            .iter()
            .fold(0, |sum, one| one.bytes.saturating_add(sum));
        let marked = self.repository.damaged_backups().await?;
        // The coverage of each backup, until an incremental one has continued it.
        let mut coverages = BTreeMap::new();
        for backup in backups {
            let mut is_intact = false;
            if let Some(index) = report.check(self.repository.index(&[backup]).await)? {
                let inherited = match coverages.remove(&backup.parent) {
                    Some(coverage) => Ok(coverage),
                    None => self.inherited(catalog, backup).await,
                };
                if let Some(mut coverage) = report.check(inherited)? {
                    coverage.add(&index);
                    is_intact = report
                        .check(self.check_windows(backup, &coverage).await)?
                        .is_some();
                    coverages.insert(backup.id, coverage);
                }
                is_intact &= self.check_files(backup, &index, depth, report).await?;
            }
            if is_intact == marked.contains(&backup.id) {
                self.repository
                    .set_mark(&marks::damaged(backup.id), !is_intact)
                    .await;
            }
            report.backups += 1;
        }
        Ok(())
    }

    /// Returns the coverage of a backup's ancestors.
    async fn inherited(&self, catalog: &Manifest, backup: &Backup) -> Result<Coverage> {
        let mut ancestors = chain(&catalog.backups, backup)?;
        ancestors.pop();
        Ok(Coverage::of(&self.repository.index(&ancestors).await?))
    }

    /// Checks that the indexes can restore every timestamp that the manifest lists.
    async fn check_windows(&self, backup: &Backup, coverage: &Coverage) -> Result<()> {
        let metadata = self.repository.metadata(backup).await?;
        if backup.windows.is_empty() {
            let check = |space| {
                coverage
                    .bases(space, &KeyRange::default(), Ts(backup.ts))
                    .map(drop)
            };
            return spaces(&metadata).into_iter().try_for_each(check);
        }
        let covered = timeline::compute(coverage, &metadata, TimeRange::new(Ts::ZERO, Ts::MAX));
        let listed = timeline::decode(&backup.windows);
        if listed.iter().all(|(name, set)| {
            covered
                .get(name)
                .is_some_and(|has| has.intersect(set) == *set)
        }) {
            Ok(())
        } else {
            Err(Error::Corrupt(format!(
                "backup {} lists a window that its indexes do not cover",
                backup.id
            )))
        }
    }

    /// Checks the data files of a backup with this index, and returns whether all are intact.
    async fn check_files(
        &self,
        backup: &Backup,
        index: &Index,
        depth: Depth,
        report: &mut Report,
    ) -> Result<bool> {
        let repository = self.repository;
        if depth == Depth::Nothing {
            let pieces = Vec::from_iter(index.all_pieces());
            let errors = repository.check_sizes(&pieces).await?;
            let is_intact = errors.is_empty();
            for error in errors {
                report.check::<()>(Err(error))?;
            }
            return Ok(is_intact);
        }
        let mut sizes = Sizes::new(repository);
        let mut objects = Vec::new();
        let mut pieces = Vec::new();
        for object in backup.all_indexes() {
            let Some(part) = report.check(repository.read_indexes(&[*object]).await)? else {
                return Ok(false);
            };
            if depth == Depth::All || !sizes.is_verified(object, &part).await? {
                objects.push(object);
                pieces.extend(part.all_pieces().cloned());
            }
        }
        if !self.read_pieces(pieces, &mut sizes, report).await? {
            return Ok(false);
        }
        for object in objects {
            if !repository.set_mark(&marks::verified(object), true).await {
                break;
            }
        }
        Ok(true)
    }

    async fn read_pieces(
        &self,
        pieces: Vec<Piece>,
        sizes: &mut Sizes<'_>,
        report: &mut Report,
    ) -> Result<bool> {
        let checks = stream::iter(pieces).map(|piece| async {
            let result = (self.check_piece)(piece.clone()).await;
            (result, piece)
        });
        let mut checks = checks.buffered(self.concurrency);
        let mut is_intact = true;
        while let Some((result, piece)) = checks.next().await {
            let is_corrupt = report.check(result)?.is_none();
            is_intact &= !is_corrupt;
            if let Some(file) = &piece.file {
                self.update_mark(sizes, file, is_corrupt).await?;
            }
            report.rows = report.rows.saturating_add(piece.rows);
            report.bytes = report.bytes.saturating_add(piece.bytes);
            (self.observe)(report);
        }
        Ok(is_intact)
    }

    async fn update_mark(
        &self,
        sizes: &mut Sizes<'_>,
        file: &Object,
        is_corrupt: bool,
    ) -> Result<()> {
        let must_change = if is_corrupt {
            // A listing shows the other kinds of damage without a mark.
            sizes.problem(file).await?.is_none()
        } else {
            sizes.is_marked(file).await?
        };
        if must_change {
            self.repository
                .set_mark(&marks::corrupt(file), is_corrupt)
                .await;
        }
        Ok(())
    }
}
