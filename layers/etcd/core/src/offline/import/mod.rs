//! Copies a running etcd into a log.
//!
//! 1. **Copy.** Walk etcd's keys page by page, each at the latest revision, and apply the events of a watch between the
//!    pages. No step needs an old revision, so etcd may go on compacting.
//! 2. **Follow.** Apply events until the import is interrupted. Silence does not prove that the applications have stopped,
//!    so only the operator's **final** import goes on. It fails if they still write.
//! 3. **Compare** all stored rows with etcd's keys at one revision, copy the leases, users and roles, and mark the log as
//!    complete.
//!
//! The log has no history during an import: each key is one row, which a change replaces. Fronts refuse it until it is
//! complete. A repeated import starts at step 1, and writes only what differs.

mod compare;
mod source;
mod target;
mod users;

pub use source::Source;
pub use users::SourceLogin;

use super::CommandError;
use crate::error::Error;
use crate::ids::Revision;
use crate::limits::TXN_OPERATIONS_DEFAULT;
use crate::log::quote;
use crate::proto::etcdserverpb::WatchResponse;
use crate::proto::mvccpb::event::EventType;
use crate::tasks::within;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use source::Pages;
use std::convert::Infallible;
use std::time::Duration;
use target::Target;
use yadkv_client::Client;
use yadkv_client::runtime::Runtime;

/// The longest wait for an event, and the pause after a failed watch.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The responses of the watch that are applied together, so that a busy etcd does not stop the walk.
const RESPONSES_MAX: usize = 10_000;
/// The time after which a watch that lacks a revision which etcd has reported is replaced.
const WATCH_SILENCE_MAX: Duration = Duration::from_secs(10);
/// The watches in a row that may fail without an event.
const WATCHES_MAX: usize = 20;

pub struct ImportOptions {
    pub keyspace: String,
    /// Whether the operator has stopped the applications.
    pub is_final: bool,
    pub login: Option<SourceLogin>,
    /// Whether the cluster has TLS, so that its fronts can know users by their certificates.
    pub has_tls: bool,
    /// The keyspace's limit in bytes, if it has one.
    pub storage_quota: Option<u64>,
    /// Random bytes, which become the secret of a new log.
    pub secret: [u8; 32],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Copying,
    Following,
    Comparing,
}

#[derive(Clone, Copy, Debug)]
pub struct Progress {
    pub phase: Phase,
    /// The keys that this phase has visited, of about `total`.
    pub keys: u64,
    pub total: u64,
    pub needs: Needs,
}

/// The limits that fronts need for what the applications have written. Each is absent if the default is enough.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Needs {
    pub request_bytes: Option<usize>,
    pub txn_operations: Option<usize>,
}

#[derive(Clone, Debug)]
pub struct Imported {
    /// The last revision of etcd that the log has. Fronts start one above it.
    pub revision: i64,
    pub keys: usize,
    pub value_bytes: u64,
    /// The size of these keys and leases in a front's index.
    pub index_bytes: usize,
    pub leases: usize,
    pub users: usize,
    pub roles: usize,
    pub is_auth_enabled: bool,
    /// The users who need a new password.
    pub users_without_password: usize,
    pub needs: Needs,
}

enum Interruption {
    /// etcd has compacted events that the watch has not delivered, so the keys must be walked again.
    Compacted,
    Failed(CommandError),
}

impl<E: Into<CommandError>> From<E> for Interruption {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// A final import runs until the log equals etcd, and any other until it fails or is dropped.
pub async fn import(
    runtime: &dyn Runtime,
    client: Client,
    source: &dyn Source,
    options: &ImportOptions,
    observe: &(dyn Fn(Progress) + Sync),
) -> Result<Imported, CommandError> {
    let mut target = Target::open(runtime, client, options).await?;
    // A wrong address or password is reported before any key is copied.
    let header = source::header(source).await?;
    let is_enabled = users::read(source, None).await?.is_enabled;
    if is_enabled && options.login.is_none() && !options.has_tls {
        let reason = "etcd has authentication enabled, and without TLS nobody could log in to the fronts: add --from-user, whose password is then kept";
        return Err(CommandError::Refused(reason.into()));
    }
    target.begin(&header).await?;
    loop {
        // The watch starts before the first page is read, so every change is in a page or in an event.
        let through = Revision(source::header(source).await?.revision);
        let mut round = Round {
            runtime,
            source,
            options,
            observe,
            target: &mut target,
            watch: source::watch_after(source, through).await?,
            failed_watches: 0,
            through,
            last: through,
            puts: 0,
        };
        match round.run().await {
            Ok(imported) => return Ok(imported),
            Err(Interruption::Failed(error)) => return Err(error),
            Err(Interruption::Compacted) => {
                tracing::warn!("etcd has compacted changes that were not copied: copying again");
            }
        }
    }
}

/// An attempt with one unbroken sequence of events.
struct Round<'a> {
    runtime: &'a dyn Runtime,
    source: &'a dyn Source,
    options: &'a ImportOptions,
    observe: &'a (dyn Fn(Progress) + Sync),
    target: &'a mut Target,
    watch: BoxStream<'static, Result<WatchResponse, Error>>,
    failed_watches: usize,
    /// All events up to this revision are applied.
    through: Revision,
    /// The revision of the last event, and the number of its puts so far.
    last: Revision,
    puts: usize,
}

impl Round<'_> {
    async fn run(&mut self) -> Result<Imported, Interruption> {
        self.copy().await?;
        if !self.options.is_final {
            match self.follow().await? {}
        }
        loop {
            self.catch_up().await?;
            if compare::run(self.source, self.target, self.through, self.observe).await? {
                break;
            }
        }
        let leases = source::leases(self.source).await?;
        let users = users::read(self.source, self.options.login.as_ref()).await?;
        // The leases and users were read after the comparison. They fit the compared keys only if no application has
        // written since, which would make this fail.
        self.catch_up().await?;
        Ok(self.target.finish(self.through, leases, users).await?)
    }

    async fn copy(&mut self) -> Result<(), Interruption> {
        let mut pages = Pages::new(None);
        // A page is read after all applied events, and so never undoes one. An older event may undo a page, but the
        // events that follow it put that right.
        while let Some(page) = pages.next(self.source).await? {
            (self.observe)(pages.progress(Phase::Copying, self.target.needs));
            self.target.replace(page).await?;
            self.apply_events(Duration::ZERO).await?;
        }
        Ok(self.target.flush().await?)
    }

    async fn follow(&mut self) -> Result<Infallible, Interruption> {
        loop {
            let keys = self.target.len() as u64;
            (self.observe)(Progress {
                phase: Phase::Following,
                keys,
                total: keys,
                needs: self.target.needs,
            });
            self.apply_events(POLL_INTERVAL).await?;
        }
    }

    /// Applies the events up to etcd's current revision. Every revision has one.
    async fn catch_up(&mut self) -> Result<(), Interruption> {
        let revision = Revision(source::header(self.source).await?.revision);
        if revision < self.through {
            let reason = "etcd's revision has gone back, as after a restore: delete the keyspace, and import again";
            return Err(CommandError::Refused(reason.into()).into());
        }
        while self.through < revision {
            if !self.apply_events(WATCH_SILENCE_MAX).await? {
                self.replace_watch(Error::Timeout).await?;
            }
        }
        Ok(())
    }

    async fn replace_watch(&mut self, error: Error) -> Result<(), Error> {
        self.failed_watches += 1;
        if self.failed_watches >= WATCHES_MAX {
            return Err(error);
        }
        tracing::warn!(%error, "the watch on etcd has failed: starting another");
        self.runtime.sleep(POLL_INTERVAL).await;
        // The new watch repeats the fragments of an incomplete revision.
        self.last = self.through;
        // A watch would not report an expired login as an error, whereas this call renews it.
        source::header(self.source).await?;
        self.watch = source::watch_after(self.source, self.through).await?;
        Ok(())
    }

    /// Waits for a response of the watch, and stores it with those that have arrived too. Returns whether there was one.
    async fn apply_events(&mut self, wait: Duration) -> Result<bool, Interruption> {
        let Some(first) = within(self.runtime, wait, self.watch.next()).await else {
            return Ok(false);
        };
        self.on_response(first).await?;
        for _ in 1..RESPONSES_MAX {
            let Some(next) = self.watch.next().now_or_never() else {
                break;
            };
            self.on_response(next).await?;
        }
        self.target.flush().await?;
        Ok(true)
    }

    async fn on_response(
        &mut self,
        response: Option<Result<WatchResponse, Error>>,
    ) -> Result<(), Interruption> {
        let response = match response.unwrap_or(Err(Error::Stopped)) {
            Ok(response) => response,
            Err(error) => return Ok(self.replace_watch(error).await?),
        };
        // The lost events may include deletions, which only a new walk over all keys can find.
        if response.compact_revision > 0 {
            return Err(Interruption::Compacted);
        }
        if response.canceled {
            let reason = format!("etcd has cancelled the watch: {}", response.cancel_reason);
            return Err(CommandError::Refused(reason).into());
        }
        for event in response.events {
            let is_put = event.r#type() == EventType::Put;
            let kv = event.kv.unwrap_or_default();
            if Revision(kv.mod_revision) != self.last {
                self.puts = 0;
            }
            self.last = Revision(kv.mod_revision);
            self.failed_watches = 0;
            // Leases go on expiring after the applications have stopped, which must not keep the import from ending.
            if self.options.is_final && (is_put || !self.target.has_lease(&kv.key)) {
                let reason = format!(
                    "an application still writes to etcd, such as the key \"{}\": stop all of them, and repeat the import",
                    quote(&kv.key)
                );
                return Err(CommandError::Refused(reason).into());
            }
            self.puts += usize::from(is_put);
            if self.puts > TXN_OPERATIONS_DEFAULT {
                let needed = &mut self.target.needs.txn_operations;
                *needed = Some(self.puts).max(*needed);
            }
            if is_put {
                self.target.put(kv).await?;
            } else {
                self.target.delete(&kv.key).await?;
            }
        }
        // The next fragment may have more events of the same revision.
        if !response.fragment {
            self.through = self.last;
        }
        Ok(())
    }
}
