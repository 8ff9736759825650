//! Moves a restored or recovered log past every revision that clients can have seen.
//!
//! A fixed step is not enough. If the same backup is restored twice, the second step would lead to revisions that were
//! served after the first. The new revision therefore depends only on the log's age, and grows faster than a leader can
//! write. Every restore of a log then ends above all earlier ones, whichever backups they have used.

use super::{CommandError, idle_head};
use crate::error::Fatal;
use crate::ids::{Revision, Term};
use crate::log::{Batch, Head, Log, Secret};
use yadkv_client::Client;
use yadkv_client::WhenFull;
use yadkv_client::runtime::Runtime;
use yadkv_proto::ts::Ts;

/// The revisions that each millisecond of a log's age adds, which is more than a leader can write. Revisions still stay
/// below 10^14, up to which Lua's JSON is exact, for 15 years.
const REVISIONS_PER_MS: i64 = 200;
/// The revisions that are added on top of those for the age.
const STEP_MIN: i64 = 1_000_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Advanced {
    pub old_revision: i64,
    /// The log is compacted to it.
    pub revision: i64,
}

/// Advances the log of a keyspace. `secret` must be random. It replaces the log's, so that neither tokens nor fronts
/// carry over to a copy.
pub async fn advance(
    runtime: &dyn Runtime,
    client: Client,
    keyspace: &str,
    secret: [u8; 32],
) -> Result<Advanced, CommandError> {
    let log = Log::new(client, keyspace);
    if !log.exists().await? {
        let reason = "it has no data of etcd fronts: restore it first";
        return Err(CommandError::Refused(reason.into()));
    }
    let last = idle_head(runtime, &log).await?;
    if last.import.is_some_and(|import| !import.is_complete) {
        return Err(Fatal::Importing.into());
    }
    log.mark(runtime).await?;
    let (_, epoch) = log.versions_of(last.key).await?;
    let append = log.begin(WhenFull::Wait).await?;
    let now = append.start.version();
    let revision = advanced(&last, Ts(now).physical_ms());
    // The restored head may name the leader of the original log, to which this log's fronts would forward their writes.
    let mut head = last.clone().taken_over(Term(now), None, last.capacity);
    head.adopt(log.home);
    head.region_version = epoch.version;
    head.secret = Secret(secret);
    head.revision = revision;
    // A watcher that resumes from an earlier revision is cancelled, and its client lists again.
    head.compacted = revision;
    let batch = Batch {
        rows: Vec::new(),
        head,
    };
    append.commit(last.key, &batch, &[]).await?;
    Ok(Advanced {
        old_revision: last.revision.0,
        revision: revision.0,
    })
}

fn advanced(head: &Head, now_ms: u64) -> Revision {
    let age_ms = i64::try_from(now_ms.saturating_sub(head.origin.ms)).unwrap_or(i64::MAX);
    let step = age_ms.saturating_mul(REVISIONS_PER_MS);
    let by_age = Revision(
        head.origin
            .revision
            .0
            .saturating_add(step)
            .saturating_add(STEP_MIN),
    );
    if by_age > head.revision {
        return by_age;
    }
    // This cluster's clock is behind that of the one which has written the log.
    Revision(head.revision.0.saturating_add(STEP_MIN))
}
