//! Raw key-value access, without transactions.
//!
//! Single-key operations are linearizable. Batch and range operations are split into requests to
//! single regions, and only each request is atomic. A key may have 8 KiB, and a write must fit a
//! Raft entry of 8 MiB.
//!
//! A write changes each key at most once, however often it is sent. See [`crate::Options::repeat_lost_writes`].

mod batch;
mod counter;
mod range;
mod scan;
#[cfg(feature = "internal")]
mod ttl_support;

pub use range::Checksum;
pub use scan::ScanOptions;

use crate::error::{Error, Result};
use crate::key::{Prefix, owned};
use crate::routing::expect;
use crate::routing::retry::Effect;
use crate::routing::{Router, Target};
use crate::tso::Tso;
use crate::watch::WatchBuilder;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb;

/// A raw key-value client. Clones are cheap and share connections and the region cache.
///
/// ```no_run
/// # async fn example() -> Result<(), yadkv_client::Error> {
/// use yadkv_client::{Client, Options};
///
/// let raw = Client::connect(["127.0.0.1:2379"], Options::default()).await?.raw();
/// let writer = raw.clone();
/// tokio::spawn(async move { writer.put("greeting", "hello").await });
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct RawClient {
    router: Arc<Router>,
    tso: Arc<Tso>,
    /// Says whether reads may be stale.
    reads: Effect,
}

/// A key with its value.
///
/// ```no_run
/// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::Error> {
/// for pair in raw.scan_all("user/", "user0", Default::default()).await? {
///     println!("{:?} has {} bytes", pair.key, pair.value.len());
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pair {
    /// The key.
    pub key: Bytes,
    /// The value, which is empty in a keys-only scan.
    pub value: Bytes,
}

/// The result of a compare-and-swap.
///
/// ```no_run
/// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::Error> {
/// let swap = raw.compare_and_swap("leader", Some("ada".into()), "bob").await?;
/// match swap.previous {
///     _ if swap.swapped => println!("bob follows ada"),
///     Some(other) => println!("{other:?} leads"),
///     None => println!("there is no leader"),
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Swap {
    /// True if the value matched and was replaced.
    pub swapped: bool,
    /// The value before the operation, whether or not it matched.
    pub previous: Option<Bytes>,
}

/// A key's remaining time to live (TTL).
///
/// ```no_run
/// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::Error> {
/// use yadkv_client::Ttl;
///
/// match raw.ttl("session/42").await? {
///     Some(Ttl::Left(time)) => println!("{} s are left", time.as_secs()),
///     Some(Ttl::Forever) => println!("it never expires"),
///     None => println!("it is gone"),
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ttl {
    /// The key never expires.
    Forever,
    /// The key expires after this time, in whole seconds.
    Left(Duration),
}

impl RawClient {
    pub(crate) fn new(router: Arc<Router>, tso: Arc<Tso>) -> Self {
        Self {
            router,
            tso,
            reads: Effect::Read,
        }
    }

    /// Returns a client whose reads go to the nearest replica. They see every write that was acknowledged
    /// more than `region.stale_max` ago, by default 5 s. A read may return an older value than the one
    /// before it. Writes are not affected.
    ///
    /// ```no_run
    /// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::Error> {
    /// println!("{:?}", raw.stale().get("greeting").await?);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn stale(&self) -> Self {
        Self {
            reads: Effect::StaleRead,
            ..self.clone()
        }
    }

    /// Prepares a [watch](crate::watch) of the keys with `start <= key < end`. An empty `end` is unbounded.
    ///
    /// ```no_run
    /// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::watch::WatchError> {
    /// let changes = raw.watch("a", "n").ordered().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn watch(&self, start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> WatchBuilder {
        WatchBuilder::new(
            self.router.clone(),
            self.tso.clone(),
            KeyRange::new(owned(start), owned(end)),
        )
    }

    /// Prepares a [watch](crate::watch) of the keys that begin with `prefix`.
    ///
    /// ```no_run
    /// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::watch::WatchError> {
    /// let changes = raw.watch_prefix("user/").with_snapshot().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn watch_prefix(&self, prefix: impl Prefix) -> WatchBuilder {
        let KeyRange { start, end } = prefix.range();
        self.watch(start, end)
    }

    /// Returns the value of a key, or `None` if it does not exist.
    ///
    /// ```no_run
    /// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::Error> {
    /// if let Some(value) = raw.get("greeting").await? {
    ///     println!("{} bytes", value.len());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        let response: kvrpcpb::RawGetResponse = self
            .point("raw get", self.reads, &owned(key), |context, key| {
                kvrpcpb::RawGetRequest {
                    context: Some(context),
                    key,
                    ..Default::default()
                }
                .into()
            })
            .await?;
        no_error("raw get", &response.error)?;
        Ok((!response.not_found).then_some(response.value))
    }

    /// Sets a key.
    ///
    /// ```no_run
    /// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::Error> {
    /// raw.put("greeting", "hello").await?;
    /// raw.put(vec![0, 255], vec![1, 2, 3]).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<()> {
        self.put_for("raw put", owned(key), value.into(), 0).await
    }

    /// Sets a key that expires after `ttl`, rounded up to seconds. Zero means no expiry.
    ///
    /// ```no_run
    /// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::Error> {
    /// use std::time::Duration;
    ///
    /// raw.put_with_ttl("session/42", "ada", Duration::from_secs(3600)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn put_with_ttl(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<()> {
        self.put_for("raw put", owned(key), value.into(), seconds(ttl))
            .await
    }

    async fn put_for(&self, call: &'static str, key: Bytes, value: Bytes, ttl: u64) -> Result<()> {
        let response: kvrpcpb::RawPutResponse = self
            .point(call, Effect::Once, &key, |context, key| {
                kvrpcpb::RawPutRequest {
                    context: Some(context),
                    key,
                    value: value.clone(),
                    ttl,
                    ..Default::default()
                }
                .into()
            })
            .await?;
        no_error(call, &response.error)
    }

    /// Deletes a key. Deleting a missing key succeeds.
    ///
    /// ```no_run
    /// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::Error> {
    /// raw.delete("greeting").await?;
    /// assert_eq!(raw.get("greeting").await?, None);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<()> {
        let response: kvrpcpb::RawDeleteResponse = self
            .point("raw delete", Effect::Once, &owned(key), |context, key| {
                kvrpcpb::RawDeleteRequest {
                    context: Some(context),
                    key,
                    ..Default::default()
                }
                .into()
            })
            .await?;
        no_error("raw delete", &response.error)
    }

    /// Returns a key's remaining TTL, or `None` if the key does not exist.
    ///
    /// Do not call it on a TiKV cluster without `storage.enable-ttl`, whose stores it terminates.
    ///
    /// ```no_run
    /// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::Error> {
    /// assert_eq!(raw.ttl("nothing").await?, None);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn ttl(&self, key: impl AsRef<[u8]>) -> Result<Option<Ttl>> {
        let response: kvrpcpb::RawGetKeyTtlResponse = self
            .point("raw ttl", self.reads, &owned(key), |context, key| {
                kvrpcpb::RawGetKeyTtlRequest {
                    context: Some(context),
                    key,
                    ..Default::default()
                }
                .into()
            })
            .await?;
        no_error("raw ttl", &response.error)?;
        if response.not_found {
            return Ok(None);
        }
        Ok(Some(match response.ttl {
            0 => Ttl::Forever,
            seconds => Ttl::Left(Duration::from_secs(seconds)),
        }))
    }

    /// Atomically sets a key to `value` if its value equals `expected`. `None` expects a missing
    /// key.
    ///
    /// ```no_run
    /// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::Error> {
    /// let swap = raw.compare_and_swap("seat/12", None, "ada").await?;
    /// if swap.swapped {
    ///     println!("reserved");
    /// } else {
    ///     println!("taken by {:?}", swap.previous);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn compare_and_swap(
        &self,
        key: impl AsRef<[u8]>,
        expected: Option<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<Swap> {
        self.swap(owned(key), expected, Some(value.into()), 0).await
    }

    /// Like [`RawClient::compare_and_swap`], with a value that expires after `ttl`.
    ///
    /// ```no_run
    /// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::Error> {
    /// use std::time::Duration;
    ///
    /// // A lock that is free again when its holder dies.
    /// let lock = raw.compare_and_swap_with_ttl("lock", None, "me", Duration::from_secs(30)).await?;
    /// if lock.swapped {
    ///     println!("mine for half a minute");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn compare_and_swap_with_ttl(
        &self,
        key: impl AsRef<[u8]>,
        expected: Option<Bytes>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<Swap> {
        let ttl = seconds(ttl);
        self.swap(owned(key), expected, Some(value.into()), ttl)
            .await
    }

    /// Atomically deletes a key if its value equals `expected`.
    ///
    /// ```no_run
    /// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::Error> {
    /// // Only the holder may release the lock.
    /// raw.compare_and_delete("lock", "me").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn compare_and_delete(
        &self,
        key: impl AsRef<[u8]>,
        expected: impl Into<Bytes>,
    ) -> Result<Swap> {
        self.swap(owned(key), Some(expected.into()), None, 0).await
    }

    async fn swap(
        &self,
        key: Bytes,
        expected: Option<Bytes>,
        value: Option<Bytes>,
        ttl: u64,
    ) -> Result<Swap> {
        let call = "raw compare-and-swap";
        let response: kvrpcpb::RawCasResponse = self
            .point(call, Effect::Once, &key, |context, key| {
                kvrpcpb::RawCasRequest {
                    context: Some(context),
                    key,
                    value: value.clone().unwrap_or_default(),
                    previous_not_exist: expected.is_none(),
                    previous_value: expected.clone().unwrap_or_default(),
                    ttl,
                    delete: value.is_none(),
                    ..Default::default()
                }
                .into()
            })
            .await?;
        no_error(call, &response.error)?;
        Ok(Swap {
            swapped: response.succeed,
            previous: (!response.previous_not_exist).then_some(response.previous_value),
        })
    }

    /// Sends a single-key request.
    async fn point<T: TryFrom<StoreResponse, Error = StoreResponse>>(
        &self,
        call: &'static str,
        effect: Effect,
        key: &Bytes,
        make: impl Fn(Box<kvrpcpb::Context>, Bytes) -> StoreRequest,
    ) -> Result<T> {
        let mut budget = self.router.budget(call, effect);
        let command = self.router.keyspace.wire_key(key);
        let target = Target::At(self.router.keyspace.routing_key(&command));
        let (_, response) = self
            .router
            .send(&mut budget, &target, |context, _| {
                make(context, command.clone())
            })
            .await?;
        expect(&budget, response)
    }
}

/// Builds a range. A reversed one is rejected, because an empty result would hide the mistake.
pub(crate) fn range(
    call: &'static str,
    start: impl AsRef<[u8]>,
    end: impl AsRef<[u8]>,
) -> Result<KeyRange> {
    let range = KeyRange::new(owned(start), owned(end));
    if !range.end.is_empty() && range.start > range.end {
        return Err(Error::Refused {
            call,
            reason: "the range is reversed: give the lower key first".to_owned(),
        });
    }
    Ok(range)
}

/// Checks a raw response's error string, which is empty on success.
fn no_error(call: &'static str, error: &str) -> Result<()> {
    if error.is_empty() {
        return Ok(());
    }
    Err(Error::Refused {
        call,
        reason: error.to_owned(),
    })
}

/// Returns the first error that any pair carries.
fn no_pair_error(call: &'static str, pairs: &[kvrpcpb::KvPair]) -> Result<()> {
    match pairs.iter().find_map(|pair| pair.error.as_ref()) {
        Some(error) if error.abort.is_empty() => no_error(call, &format!("{error:?}")),
        Some(error) => no_error(call, &error.abort),
        None => Ok(()),
    }
}

/// Rounds up to seconds, because 0 would mean no expiry.
fn seconds(ttl: Duration) -> u64 {
    ttl.as_secs()
        .saturating_add(u64::from(ttl.subsec_nanos() > 0))
}
