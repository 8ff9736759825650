//! The place in a running cluster where a benchmark may write, so that it changes no data of an application.

use crate::connection::http::{KEYSPACES, request_json};
use crate::connection::{Endpoints, new_keyspace};
use crate::error::{CliResult, Context};
use crate::output::notice;
use anyhow::bail;
use bytes::Bytes;
use futures::TryStreamExt;
use hyper::Method;
use serde::de::IgnoredAny;
use serde_json::json;
use yadkv_admin_api::keyspace::StateBody;
use yadkv_client::{Api, Client, DEFAULT_KEYSPACE, ScanOptions};
use yadkv_load::{is_record_key, record_range};
use yadkv_proto::key::KeyRange;

/// A key after the records, which says that an earlier benchmark has left them.
const MARK: &str = "userg-records-of-yadkv-bench";
/// The number of records that are deleted at once.
const PAGE_KEYS: usize = 1000;

pub(super) enum Site {
    /// A keyspace that this run has created, and deletes.
    Own { pd: Endpoints, name: String },
    /// The records' range in `DEFAULT`, which was empty. This run deletes its records.
    Borrowed(Records),
    /// A keyspace that the user has named. The records stay for a later run.
    Named(String),
}

impl Site {
    /// Finds a place for raw or transactional records, or refuses.
    pub(super) async fn claim(pd: &Endpoints, named: Option<&str>, txn: bool) -> CliResult<Self> {
        pd.check_one_cluster().await?;
        if let Some(name) = named {
            let records = Records::connect(pd, name, txn).await?;
            if !records.has_mark().await? {
                records.check_empty(name).await?;
                records.write(vec![MARK.into()], Some("1")).await?;
            }
            return Ok(Self::Named(name.into()));
        }
        let records = Records::connect(pd, DEFAULT_KEYSPACE, txn).await?;
        let now = records.client.timestamp().await.context("timestamp")?;
        let name = format!("yadkv-bench-{}", now.version());
        // TiKV's PD lacks this call. It would create a keyspace, but cannot delete one.
        let created = match pd.metadata().await {
            Ok(_) => new_keyspace::create(pd, &name).await.map(drop),
            Err(error) => Err(error),
        };
        if let Err(error) = created {
            notice!(
                "yadkv: using keyspace {DEFAULT_KEYSPACE}, because no other can be created: {error}"
            );
            records.check_empty(DEFAULT_KEYSPACE).await?;
            return Ok(Self::Borrowed(records));
        }
        let pd = pd.clone();
        Ok(Self::Own { pd, name })
    }

    pub(super) fn keyspace(&self) -> &str {
        match self {
            Self::Own { name, .. } | Self::Named(name) => name,
            Self::Borrowed(_) => DEFAULT_KEYSPACE,
        }
    }

    /// Removes what the benchmark has written.
    pub(super) async fn release(self) -> CliResult {
        match self {
            Self::Own { pd, name } => delete_keyspace(&pd, &name).await.context(format!(
                "keyspace {name} is left: disable and delete it with `yadkv ctl keyspace`"
            )),
            Self::Borrowed(records) => records.delete_all().await.context(format!(
                "some records are left in keyspace {DEFAULT_KEYSPACE}, each with `user` and 16 hexadecimal digits as its key"
            )),
            Self::Named(_) => Ok(()),
        }
    }
}

async fn delete_keyspace(pd: &Endpoints, name: &str) -> CliResult {
    let path = format!("{KEYSPACES}/{name}");
    let disabled = json!(StateBody {
        state: "DISABLED".into()
    });
    request_json::<IgnoredAny>(pd, Method::PUT, &format!("{path}/state"), Some(disabled)).await?;
    request_json::<IgnoredAny>(pd, Method::DELETE, &path, None).await?;
    Ok(())
}

/// The raw or the transactional keys of a keyspace.
pub(super) struct Records {
    client: Client,
    txn: bool,
}

impl Records {
    async fn connect(pd: &Endpoints, keyspace: &str, txn: bool) -> CliResult<Self> {
        let keyspace = keyspace.into();
        let client = pd.connect(Api::V2 { keyspace }).await?;
        Ok(Self { client, txn })
    }

    /// Returns the first keys of a range.
    async fn keys(&self, start: Bytes, end: Bytes) -> CliResult<Vec<Bytes>> {
        let options = ScanOptions {
            limit: Some(PAGE_KEYS),
            keys_only: true,
            ..ScanOptions::default()
        };
        let pairs = if self.txn {
            let snapshot = self
                .client
                .transactions()
                .snapshot(self.client.timestamp().await?);
            snapshot.scan(start, end, options).try_collect().await?
        } else {
            self.client.raw().scan_all(start, end, options).await?
        };
        Ok(Vec::from_iter(pairs.into_iter().map(|pair| pair.key)))
    }

    /// Puts or deletes some keys.
    async fn write(&self, keys: Vec<Bytes>, value: Option<&'static str>) -> CliResult {
        if !self.txn {
            let raw = self.client.raw();
            match value {
                Some(value) => {
                    raw.batch_put(keys.into_iter().map(|key| (key, value)))
                        .await?
                }
                None => raw.batch_delete(keys).await?,
            }
            return Ok(());
        }
        let transaction = self.client.transactions().begin().await?;
        for key in keys {
            match value {
                Some(value) => transaction.put(key, value)?,
                None => transaction.delete(key)?,
            }
        }
        transaction.commit().await?;
        Ok(())
    }

    async fn has_mark(&self) -> CliResult<bool> {
        let KeyRange { start, end } = KeyRange::prefix(MARK);
        Ok(!self.keys(start, end).await?.is_empty())
    }

    async fn check_empty(&self, keyspace: &str) -> CliResult {
        let range = record_range();
        if let Some(key) = self
            .keys(range.start.clone(), range.end.clone())
            .await?
            .first()
        {
            bail!(
                "keyspace {keyspace} has the key \"{}\", and the benchmark needs all keys from {} to {}: name an empty \
                 keyspace with --keyspace",
                key.escape_ascii(),
                range.start.escape_ascii(),
                range.end.escape_ascii()
            );
        }
        Ok(())
    }

    /// Deletes the records one by one, because an application may have written other keys among them meanwhile.
    async fn delete_all(&self) -> CliResult {
        let mut rest = record_range();
        loop {
            let mut keys = self.keys(rest.start, rest.end.clone()).await?;
            let Some(last) = keys.last() else {
                return Ok(());
            };
            rest.start = [&last[..], &[0]].concat().into();
            keys.retain(|key| is_record_key(key));
            self.write(keys, None).await?;
        }
    }
}
