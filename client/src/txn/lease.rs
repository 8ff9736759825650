//! Leases, for locks and elections.
//!
//! | key | value | written by |
//! |---|---|---|
//! | `NAME` | `TOKEN WRITTEN_AT MILLISECONDS HOLDER` | each acquisition and renewal, and deleted by a release |
//! | `NAME\0token` | `TOKEN`, the start timestamp of the acquisition | each acquisition |
//!
//! No two clocks are compared. A contender takes over once it has seen the same record for its whole duration, and the holder
//! gives up a tenth earlier, counted from before it wrote that record. A paused holder can still overlook its loss, so
//! transactions [check](Lease::fence) the token. Renewals do not write its key, and so never conflict with them.
//!
//! A short-lived contender may never watch for that long. It trusts PD's clock instead, with [`CLOCK_MARGIN`] to spare.

use super::{CommitOutcome, Transaction, TransactionClient, TransactionError, TransactionResult};
use crate::error::{Error, quote};
use crate::key::owned;
use crate::planted::{self, Planted};
use crate::tso::Timestamp;
use bytes::Bytes;
use futures::FutureExt;
use futures::channel::oneshot;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;
use yadkv_proto::time::Moment;
use yadkv_proto::ts::Ts;

const CALL: &str = "lease";
/// A shorter lease would end during every election of the stores.
const DURATION_MIN: Duration = Duration::from_secs(1);
const DURATION_MAX: Duration = Duration::from_secs(24 * 3600);
/// The longest time between two looks of a contender at the record, and before a failed renewal is repeated.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The largest forward jump of PD's clock that cannot give a lease two holders.
const CLOCK_MARGIN: Duration = Duration::from_secs(60);
/// The number of records for which a client remembers since when it has seen them. It then forgets the oldest.
const SIGHTINGS_MAX: usize = 256;

/// An exclusive right with a name, which is renewed in the background for as long as this value exists.
///
/// Dropping it releases it in the background. If its process dies, a contender gets it after waiting for its duration.
///
/// ```no_run
/// # async fn example(client: yadkv_client::TransactionClient) -> Result<(), yadkv_client::TransactionError> {
/// let lease = client.acquire_lease("leader", "host-7", std::time::Duration::from_secs(10)).await?;
/// client
///     .run(async |transaction| {
///         lease.fence(&transaction).await?;
///         transaction.put("report", "written by the leader")
///     })
///     .await?;
/// lease.release().await
/// # }
/// ```
pub struct Lease(Arc<Held>);

/// The last holder of a lease that has not released it. It may have died since.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseHolder {
    /// The text that it has passed to [`TransactionClient::acquire_lease`].
    pub holder: String,
    /// Its [token](Lease::token).
    pub token: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Record {
    token: u64,
    /// The start timestamp of the acquisition or the last renewal.
    written_at: u64,
    duration: Duration,
    holder: String,
}

struct Held {
    client: TransactionClient,
    name: Bytes,
    record: Record,
    acquired: Timestamp,
    /// The local time at which the lease ends, or `None` once it has been given up.
    until: Mutex<Option<Moment>>,
}

impl Record {
    fn encode(&self) -> String {
        format!(
            "{} {} {} {}",
            self.token,
            self.written_at,
            self.duration.as_millis(),
            self.holder
        )
    }

    fn decode(value: &[u8]) -> Option<Self> {
        let mut fields = str::from_utf8(value).ok()?.splitn(4, ' ');
        Some(Self {
            token: fields.next()?.parse().ok()?,
            written_at: fields.next()?.parse().ok()?,
            duration: Duration::from_millis(fields.next()?.parse().ok()?).min(DURATION_MAX),
            holder: fields.next()?.to_owned(),
        })
    }

    /// Refuses another value, which an acquisition would destroy.
    fn of(name: &[u8], value: Option<Bytes>) -> TransactionResult<Option<Self>> {
        let foreign = || {
            refused(format!(
                "key {} has a value that is no lease: choose another name",
                quote(name)
            ))
        };
        value
            .map(|value| Self::decode(&value).ok_or_else(foreign))
            .transpose()
    }

    /// Returns the holder's deadline, if it has begun to write this record at `began`.
    fn deadline(&self, began: Moment) -> Moment {
        began.after(self.duration * 9 / 10)
    }
}

fn refused(reason: String) -> TransactionError {
    Error::Refused { call: CALL, reason }.into()
}

fn token_key(name: &[u8]) -> Vec<u8> {
    [name, b"\0token"].concat()
}

impl TransactionClient {
    /// Waits until it has the [`Lease`] whose key is `name`. `holder` describes this process to others.
    ///
    /// The duration must lie between 1 s and a day. Choose several seconds, because the stores may need two for an
    /// election. To give up waiting, drop the future. The time that this client has waited counts for its next call.
    pub async fn acquire_lease(
        &self,
        name: impl AsRef<[u8]>,
        holder: &str,
        duration: Duration,
    ) -> TransactionResult<Lease> {
        if !(DURATION_MIN..=DURATION_MAX).contains(&duration) {
            return Err(refused(format!(
                "the duration is {duration:?}: choose one between 1 s and a day"
            )));
        }
        let name = owned(name);
        let runtime = &self.shared.router.runtime;
        loop {
            let seen = Record::of(&name, self.get(&name).await?)?;
            let is_free = match &seen {
                Some(record) => {
                    self.has_run_out(record).await? || planted::is(Planted::LeaseTakenEarly)
                }
                None => true,
            };
            if is_free {
                // The commit outlives a caller that gives up, so that the lease is then dropped, and released.
                let (sender, receiver) = oneshot::channel();
                let (client, name, holder) = (self.clone(), name.clone(), holder.to_owned());
                self.shared.in_background(async move {
                    let taken = client.replace_holder(&name, &seen, &holder, duration).await;
                    Ok(sender.send(taken).is_ok())
                });
                let taken = receiver
                    .await
                    .map_err(|_| refused("the client's runtime has shut down".into()))?;
                if let Some(lease) = taken? {
                    return Ok(lease);
                }
            }
            runtime.sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether the holder has given up, if this is its last record.
    async fn has_run_out(&self, record: &Record) -> TransactionResult<bool> {
        let now = self.shared.router.runtime.now();
        let seen_since = {
            let mut sightings = self.shared.lease_sightings.lock();
            let since = *sightings.entry(record.written_at).or_insert(now);
            // The records of live holders are replaced all the time, so the one to forget is the one that was seen first.
            if sightings.len() > SIGHTINGS_MAX {
                let oldest = sightings.values().min().copied();
                sightings.retain(|_, since| Some(*since) != oldest);
            }
            since
        };
        if now.since(seen_since) >= record.duration {
            return Ok(true);
        }
        let end = Ts(record.written_at).after(record.duration + CLOCK_MARGIN);
        Ok(self.shared.tso.timestamp().await?.version() > end.0)
    }

    /// Takes the lease if its record is still `seen`.
    async fn replace_holder(
        &self,
        name: &Bytes,
        seen: &Option<Record>,
        holder: &str,
        duration: Duration,
    ) -> TransactionResult<Option<Lease>> {
        let runtime = &self.shared.router.runtime;
        // The holder's deadline and the record of the last attempt.
        let written = &Mutex::new(None);
        let take = |transaction: Transaction| async move {
            *written.lock() = None;
            let began = runtime.now();
            if Record::of(name, transaction.get(name).await?)? != *seen {
                return Ok::<_, TransactionError>(());
            }
            // This transaction has seen the previous acquisition, and so has started after it.
            let token = transaction.start().await?.version();
            let record = Record {
                token,
                written_at: token,
                duration,
                holder: holder.to_owned(),
            };
            transaction.put(name, record.encode())?;
            transaction.put(token_key(name), token.to_string())?;
            *written.lock() = Some((record.deadline(began), record));
            Ok(())
        };
        let acquired = match self.run_with_timestamp(take).await {
            Ok(committed) => committed.timestamp,
            // Left alone, a record that has been committed would keep every contender waiting.
            Err(TransactionError::Undetermined { token, .. }) => {
                match self.outcome(&token).await? {
                    CommitOutcome::Committed(timestamp) => timestamp,
                    CommitOutcome::Aborted | CommitOutcome::TooOldToKnow => return Ok(None),
                }
            }
            Err(error) => return Err(error),
        };
        let Some((until, record)) = written.lock().take() else {
            return Ok(None);
        };
        let lease = Lease(Arc::new(Held {
            client: self.clone(),
            name: name.clone(),
            record,
            acquired,
            until: Mutex::new(Some(until)),
        }));
        runtime.spawn(keep_renewing(self.clone(), Arc::downgrade(&lease.0), duration).boxed());
        // A commit that has taken the whole duration gives no right.
        Ok(Some(lease).filter(Lease::is_held))
    }

    /// Returns the holder of the lease whose key is `name`.
    pub async fn lease_holder(
        &self,
        name: impl AsRef<[u8]>,
    ) -> TransactionResult<Option<LeaseHolder>> {
        let name = owned(name);
        let record = Record::of(&name, self.get(&name).await?)?;
        Ok(record.map(|Record { holder, token, .. }| LeaseHolder { holder, token }))
    }
}

async fn keep_renewing(client: TransactionClient, lease: Weak<Held>, duration: Duration) {
    let runtime = &client.shared.router.runtime;
    let mut pause = duration / 4;
    loop {
        runtime.sleep(pause).await;
        let Some(held) = lease.upgrade().filter(|held| held.time_left().is_some()) else {
            return;
        };
        let began = runtime.now();
        pause = match held.update(false).await {
            Ok(is_own) => {
                let mut until = held.until.lock();
                // The application may have been told of the loss, so a late renewal must not revive the lease.
                let is_in_time = until.is_some_and(|until| runtime.now() < until);
                *until = (is_own && is_in_time).then(|| held.record.deadline(began));
                (duration / 4).saturating_sub(runtime.now().since(began))
            }
            Err(error) => {
                tracing::debug!(target: "yadkv_client", %error, "cannot renew a lease");
                POLL_INTERVAL
            }
        };
    }
}

impl Held {
    fn time_left(&self) -> Option<Duration> {
        let until = self.until.lock();
        let left = (*until)?.since(self.client.shared.router.runtime.now());
        Some(left).filter(|left| !left.is_zero())
    }

    /// Renews or deletes the record. Returns false if it is no longer this holder's.
    async fn update(&self, deletes: bool) -> TransactionResult<bool> {
        let change = |transaction: Transaction| async move {
            let stored = transaction.get(&self.name).await?;
            let record = stored.and_then(|stored| Record::decode(&stored));
            let Some(mut record) = record.filter(|record| record.token == self.record.token) else {
                return Ok(false);
            };
            if deletes {
                transaction.delete(&self.name)?;
            } else {
                record.written_at = transaction.start().await?.version();
                transaction.put(&self.name, record.encode())?;
            }
            Ok(true)
        };
        if deletes {
            self.client.run(change).await
        } else {
            self.client.for_renewals().run(change).await
        }
    }
}

impl Lease {
    /// Returns a number that is higher for each later holder. Another system can use it to refuse the requests of an earlier one.
    pub fn token(&self) -> u64 {
        self.0.record.token
    }

    /// Returns whether the lease still lasts, by this process's clock. Once that is false, it stays so.
    pub fn is_held(&self) -> bool {
        self.0.time_left().is_some()
    }

    /// Waits until the lease is lost. Unless this process is paused, that is before another one can acquire it.
    pub async fn lost(&self) {
        while let Some(left) = self.0.time_left() {
            self.0
                .client
                .shared
                .router
                .runtime
                .sleep(left.min(POLL_INTERVAL))
                .await;
        }
    }

    /// Makes a transaction fail if another holder acquires the lease before it commits, at every isolation level.
    /// The holder's own transactions do not conflict with each other because of it.
    pub async fn fence(&self, transaction: &Transaction) -> TransactionResult<()> {
        let held = &*self.0;
        let key = token_key(&held.name);
        let stored = transaction.get(&key).await?;
        if stored.is_some_and(|token| token == self.token().to_string()) && self.is_held() {
            transaction
                .inner
                .reads
                .lock()
                .record_fence(&transaction.wire_key(&key));
            return Ok(());
        }
        // A snapshot from before the acquisition says nothing about this holder.
        let error = if transaction.start().await? < held.acquired {
            TransactionError::Conflict { key: key.into() }
        } else {
            TransactionError::LeaseLost {
                name: held.name.clone(),
            }
        };
        transaction.note_failure(&error);
        // A caller that ignores the error must not commit unfenced writes.
        transaction.clone().rollback();
        Err(error)
    }

    /// Lets the next contender have the lease at once.
    pub async fn release(self) -> TransactionResult<()> {
        *self.0.until.lock() = None;
        self.0.update(true).await.map(drop)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if self.0.until.lock().take().is_some() {
            let held = self.0.clone();
            // If this fails, the next contender waits for the lease's duration instead.
            self.0
                .client
                .shared
                .in_background(async move { Ok(held.update(true).await.is_ok()) });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_record_keeps_any_holder(token: u64, written_at: u64, ms in 0..86_400_000_u64, holder: String) {
            let record = Record { token, written_at, duration: Duration::from_millis(ms), holder };
            prop_assert_eq!(Record::decode(record.encode().as_bytes()), Some(record));
        }
    }
}
