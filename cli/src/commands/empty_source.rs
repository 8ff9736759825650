//! Refuses to copy a key space that is empty only because the wrong one was selected.

use super::{ApiVersion, KeyspaceArgs};
use crate::connection::Endpoints;
use crate::error::CliResult;
use anyhow::bail;
use futures::TryStreamExt;
use std::pin::pin;
use std::time::Duration;
use yadkv_client::{Client, ScanOptions};
use yadkv_proto::key::KeyRange;

/// The time for looking into another key space, which may be fenced.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The keys that a command reads.
pub(super) struct Source<'a> {
    pub(super) pd: &'a Endpoints,
    pub(super) client: &'a Client,
    pub(super) space: &'a KeyspaceArgs,
    pub(super) is_txn: bool,
    pub(super) range: KeyRange,
    /// The earlier copy that this one would replace, if that has keys.
    pub(super) replaces: Option<String>,
}

/// The words with which a command selects another source.
pub(super) struct Flags {
    pub(super) api: &'static str,
    pub(super) raw: &'static str,
    pub(super) txn: &'static str,
}

impl Source<'_> {
    /// Fails if the source has no keys, but an earlier copy or a key space that is easily taken for it has some.
    pub(super) async fn check(&self, flags: &Flags) -> CliResult {
        if has_keys(self.client, self.is_txn, &self.range).await? {
            return Ok(());
        }
        let mut neighbours = vec![(self.space.clone(), !self.is_txn)];
        // Nobody names a keyspace and means API V1.
        if self.space.keyspace.is_none() {
            let api = match self.space.api {
                ApiVersion::V1 => ApiVersion::V2,
                ApiVersion::V2 => ApiVersion::V1,
            };
            let other = KeyspaceArgs {
                api,
                keyspace: None,
            };
            neighbours.insert(0, (other.clone(), self.is_txn));
            neighbours.push((other, !self.is_txn));
        }
        for (space, is_txn) in neighbours {
            let probe = async {
                has_keys(&self.pd.connect(space.api()?).await?, is_txn, &self.range).await
            };
            let Ok(found) = tokio::time::timeout(PROBE_TIMEOUT, probe).await else {
                bail!(
                    "the source is empty, and its {} keys in {} cannot be read to rule out a mistake: try again, or add --allow-empty",
                    kind(is_txn),
                    space.name()
                );
            };
            // A cluster refuses the API versions and kinds that it does not have, and a tenant sees only its own.
            if !matches!(found, Ok(true)) {
                continue;
            }
            let mut advice = Vec::new();
            if is_txn != self.is_txn {
                advice.push(if is_txn { flags.txn } else { flags.raw }.to_owned());
            }
            if space.api != self.space.api {
                advice.push(format!("{} {:?}", flags.api, space.api).to_lowercase());
            }
            bail!(
                "the source has no {} keys in {}, but it has {} keys in {}: use {}, or add --allow-empty",
                kind(self.is_txn),
                self.space.name(),
                kind(is_txn),
                space.name(),
                advice.join(" with ")
            );
        }
        if let Some(copy) = &self.replaces {
            bail!(
                "the source has no {} keys in {}, but {copy} has some: check the keyspace, or add --allow-empty",
                kind(self.is_txn),
                self.space.name()
            );
        }
        Ok(())
    }
}

fn kind(is_txn: bool) -> &'static str {
    if is_txn { "transactional" } else { "raw" }
}

async fn has_keys(client: &Client, is_txn: bool, range: &KeyRange) -> CliResult<bool> {
    let KeyRange { start, end } = range.clone();
    let options = ScanOptions {
        limit: Some(1),
        keys_only: true,
        ..ScanOptions::default()
    };
    let first = if is_txn {
        let snapshot = client.transactions().snapshot(client.timestamp().await?);
        pin!(snapshot.scan(start, end, options)).try_next().await?
    } else {
        pin!(client.raw().scan(start, end, options))
            .try_next()
            .await?
    };
    Ok(first.is_some())
}
