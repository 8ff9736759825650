//! The coordinator of a migration, which copies another cluster in passes.
//!
//! A pass scans the source, compares it with the fenced target chunk by chunk, writes the differences
//! and verifies the result. The first pass therefore copies everything, and the final one is a
//! comparison. The source receives only calls that TiKV serves: scans, `RawGet`, `RawGetKeyTTL`, lock
//! resolution and a service safe point.

use super::barrier::Barrier;
use super::claim::Claim;
use super::ingest::{self, RowLimit, Target, check_key};
use super::metadata::check_not_of_fronts;
use crate::error::{Error, Result};
use crate::limits::JobLimits;
use crate::task::restore::Expected;
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use yadkv_client::bulk::{ExportOptions, SpaceClient};
use yadkv_client::{Client, Pair, ScanOptions, Timestamp, Ttl};
use yadkv_proto::backuppb::{JobState, LoadSpec, Phase, Row, Space};
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;

/// The number of chunks that are compared at once.
const CHUNKS_MAX: usize = 4;
/// The number of `RawGetKeyTTL` calls in flight.
const TTL_LOOKUPS_MAX: usize = 64;
/// Expiries that differ by less are equal, because the source reports a TTL in whole seconds.
const EXPIRY_TOLERANCE_MS: u64 = 5000;

/// The cluster to copy.
pub struct Source {
    /// A client for the source's keyspace.
    pub client: Client,
    /// Looks up the TTL of every raw key.
    pub with_ttl: bool,
    /// Lifts the fence after this pass.
    pub is_final: bool,
}

pub(super) async fn run(
    claim: &Claim,
    source: &Source,
    spec: LoadSpec,
    limits: &JobLimits,
) -> Result<JobState> {
    let space = spec.space.unwrap_or_default();
    let targets = Target::new("the target", space, &KeyRange::default());
    if source.client.cluster_id() == claim.client.cluster_id()
        && source.client.own_space(space.txn) == space
    {
        return Err(Error::Refused(
            "the source and the target are the same keyspace of one cluster".into(),
        ));
    }
    check_not_of_fronts(&claim.client, space).await?;
    ingest::precheck(claim, &targets, spec.replace, |_| 0).await?;
    let ts = source.client.timestamp().await?;
    // A source that refuses the scan must do so before the target is fenced or cleared.
    let first = rows(claim, source, space.txn, ts).await?.try_next().await?;
    let row_limit = RowLimit::of(&claim.client).await?;
    if spec.replace && claim.job().phase() == Phase::Starting {
        if first.is_none() {
            check_nothing_to_delete(claim, &targets).await?;
        }
        check_source(claim, source, space, row_limit, limits).await?;
    }
    let token = ingest::begin(claim, &targets, spec.replace).await?;
    claim.update(|job| {
        job.rows = 0;
        job.bytes = 0;
        job.notes = Vec::new();
    });
    let pass = Pass {
        claim,
        client: claim.client.space(space),
        targets: &targets,
        token,
        page_bytes: limits.page_bytes,
        row_limit,
    };
    let ts = source.client.timestamp().await?;
    let copy = pass.run(rows(claim, source, space.txn, ts).await?);
    let differences = if space.txn {
        let barrier = source_barrier(claim, source);
        let copied = barrier
            .hold(Ts(ts.version()), limits.barrier_ttl, copy)
            .await;
        barrier.release().await;
        claim.note(format!("the source was read at timestamp {}", ts.version()));
        copied?
    } else {
        copy.await?
    };
    claim.note(format!(
        "this pass wrote or deleted {differences} keys, and verified the copy"
    ));
    if source.is_final {
        ingest::finish(claim).await.map(|()| JobState::Succeeded)
    } else {
        Ok(JobState::Paused)
    }
}

/// Refuses to replace keys with an empty source, which usually means that the wrong key space was named.
async fn check_nothing_to_delete(claim: &Claim, targets: &[Target]) -> Result<()> {
    for target in targets {
        if ingest::may_have_keys(&claim.client, target).await {
            return Err(Error::Refused(format!(
                "the source has no such keys, so --replace would only delete {}: check --kind, --from-api and \
                 --from-keyspace",
                target.name
            )));
        }
    }
    Ok(())
}

fn source_barrier<'a>(claim: &Claim, source: &'a Source) -> Barrier<'a> {
    let cluster_id = claim.client.cluster_id();
    let job = claim.job().id;
    Barrier {
        client: &source.client,
        name: format!("yadkv-migrate-{cluster_id}-{job}"),
    }
}

/// Reads the whole source once, so that the target's keys are not deleted for rows that it cannot take.
async fn check_source(
    claim: &Claim,
    source: &Source,
    space: Space,
    row_limit: RowLimit,
    limits: &JobLimits,
) -> Result<()> {
    let source = &Source {
        client: source.client.clone(),
        with_ttl: false,
        is_final: false,
    };
    let ts = source.client.timestamp().await?;
    let check = async {
        let mut rows = rows(claim, source, space.txn, ts).await?;
        while let Some(row) = rows.try_next().await? {
            check_row(space, row_limit, &row)?;
        }
        Ok(())
    };
    if !space.txn {
        return check.await;
    }
    let barrier = source_barrier(claim, source);
    let checked = barrier
        .hold(Ts(ts.version()), limits.barrier_ttl, check)
        .await;
    barrier.release().await;
    checked
}

fn check_row(space: Space, row_limit: RowLimit, row: &Row) -> Result<()> {
    check_key(space, &row.key)?;
    row_limit.check_load(&row.key, row.bytes() - row.key.len())
}

/// Streams the source's rows in key order.
async fn rows<'a>(
    claim: &'a Claim,
    source: &'a Source,
    txn: bool,
    ts: Timestamp,
) -> Result<BoxStream<'a, Result<Row>>> {
    let row = |pair: Pair, expires_ms| Row {
        key: pair.key,
        value: Some(pair.value),
        expires_ms,
    };
    if txn {
        let snapshot = source.client.transactions().snapshot(ts);
        return Ok(snapshot.rows(KeyRange::default()).err_into().boxed());
    }
    let pairs = source
        .client
        .raw()
        .scan("", "", ScanOptions::default())
        .err_into();
    if !source.with_ttl || !keeps_ttls(source).await? {
        return Ok(pairs.map_ok(move |pair| row(pair, 0)).boxed());
    }
    let runtime = claim.client.runtime();
    let started_ms = claim.now_ms().await?;
    let started = runtime.now();
    let with_ttl = move |pair: Pair| async move {
        let ttl = source.client.raw().ttl(pair.key.clone()).await?;
        let elapsed = runtime.now().since(started);
        // A key without a result has been deleted since the scan.
        Ok(ttl.map(|ttl| match ttl {
            Ttl::Forever => row(pair, 0),
            Ttl::Left(left) => {
                let left_ms = u64::try_from(elapsed.saturating_add(left).as_millis());
                row(pair, started_ms.saturating_add(left_ms.unwrap_or(u64::MAX)))
            }
        }))
    };
    let rows = pairs.map_ok(with_ttl).try_buffered(TTL_LOOKUPS_MAX);
    Ok(rows.try_filter_map(|row| async { Ok(row) }).boxed())
}

/// Asks whether the source has TTLs at all. Looking one up would terminate a TiKV store that has none.
async fn keeps_ttls(source: &Source) -> Result<bool> {
    let result = source.client.raw().keeps_ttls("").await;
    result.map_err(|error| match error.into() {
        Error::Refused(reason) if reason.contains("TiKV storage") => {
            Error::Refused(format!("{reason}; pass --no-ttl if the source has no TTLs"))
        }
        other => other,
    })
}

struct Pass<'a> {
    claim: &'a Claim,
    client: SpaceClient,
    targets: &'a [Target],
    token: u64,
    page_bytes: u32,
    row_limit: RowLimit,
}

impl Pass<'_> {
    /// Returns the number of keys that differed.
    async fn run(&self, rows: impl Stream<Item = Result<Row>> + Send + Unpin) -> Result<u64> {
        let chunks =
            stream::try_unfold((rows, Some(Bytes::new())), |(mut rows, start)| async move {
                let Some(start) = start else {
                    return Ok(None);
                };
                let (chunk, end) = self.read_chunk(&mut rows).await?;
                let range = KeyRange::new(start, end.clone().unwrap_or_default());
                Ok(Some(((range, chunk), (rows, end))))
            });
        let copies = chunks
            .boxed()
            .map_ok(|(range, rows)| self.copy_chunk(range, rows));
        let differences = copies.try_buffer_unordered(CHUNKS_MAX);
        differences
            .try_fold(0, |sum, count| async move { Ok(sum + count) })
            .await
    }

    /// Returns the next rows and the end of their range, which is `None` for the last chunk.
    async fn read_chunk(
        &self,
        rows: &mut (impl Stream<Item = Result<Row>> + Unpin),
    ) -> Result<(Vec<Row>, Option<Bytes>)> {
        let mut chunk = Vec::new();
        let mut bytes = 0;
        while let Some(row) = rows.try_next().await? {
            check_row(self.targets[0].space, self.row_limit, &row)?;
            bytes += size_of::<Row>() + row.bytes();
            let end = (bytes >= self.page_bytes as usize).then(|| [&row.key[..], &[0]].concat());
            chunk.push(row);
            if let Some(end) = end {
                return Ok((chunk, Some(end.into())));
            }
        }
        Ok((chunk, None))
    }

    async fn copy_chunk(&self, range: KeyRange, rows: Vec<Row>) -> Result<u64> {
        let mut differences = 0;
        for target in self.targets {
            let range = range.intersect(&target.range);
            let inside = rows
                .iter()
                .filter(|row| range.contains(&row.key))
                .cloned()
                .collect();
            differences += self.copy(range, inside).await?;
        }
        self.claim.update(|job| {
            job.rows += rows.len() as u64;
            job.bytes += rows.iter().map(|row| row.bytes() as u64).sum::<u64>();
        });
        Ok(differences)
    }

    /// Makes a range of the target hold exactly `rows`.
    async fn copy(&self, range: KeyRange, mut rows: Vec<Row>) -> Result<u64> {
        let token = self.token;
        let ts = self.claim.job().ts;
        let mut expected = Expected::new(self.claim.now_ms().await?);
        let options = ExportOptions {
            page_bytes: self.page_bytes,
            token,
            ..ExportOptions::default()
        };
        let mut export = self.client.export(range.clone(), options);
        let mut is_present = vec![false; rows.len()];
        let mut differences = 0;
        let mut overwrites = false;
        while let Some(page) = export.next_page().await? {
            let mut deletes = Vec::new();
            for found in page.rows {
                match rows.binary_search_by(|row| row.key.cmp(&found.key)) {
                    Ok(position) if is_same(&rows[position], &found) => {
                        rows[position] = found;
                        is_present[position] = true;
                    }
                    // A changed key is not deleted first, because a late copy of that request would
                    // remove its new value.
                    Ok(_) => overwrites = true,
                    Err(_) => {
                        differences += 1;
                        deletes.push(Row {
                            key: found.key,
                            ..Row::default()
                        });
                    }
                }
            }
            self.client.ingest(token, ts, deletes, false).await?;
        }
        rows.iter().for_each(|row| expected.add(row));
        let puts = rows
            .into_iter()
            .zip(is_present)
            .filter(|(_, is_present)| !is_present);
        let puts: Vec<Row> = puts.map(|(row, _)| row).collect();
        differences += puts.len() as u64;
        self.client.ingest(token, ts, puts, overwrites).await?;
        if differences > 0 {
            expected.verify(&self.client, range, token).await?;
        }
        Ok(differences)
    }
}

fn is_same(source: &Row, target: &Row) -> bool {
    source.value == target.value
        && source.expires_ms.abs_diff(target.expires_ms) < EXPIRY_TOLERANCE_MS
}
