//! The log that an import writes. It has one row for each key and lease.

use super::source::Page;
use super::users::Users;
use super::{ImportOptions, Imported, Needs};
use crate::auth::Policy;
use crate::error::Fatal;
use crate::ids::{LeaseId, Position, Revision, Term};
use crate::index::{Index, Version, checksum};
use crate::limits::{KEY_BYTES_MAX, LEASE_TTL_MIN, REQUEST_BYTES_DEFAULT};
use crate::log::{
    Batch, Head, Import, Log, LogError, Origin, Put, Record, Row, RowKey, Secret, Written, quote,
};
use crate::offline::{CommandError, idle_head};
use crate::proto::etcdserverpb::ResponseHeader;
use crate::proto::frontpb::AuthRecord;
use crate::proto::mvccpb::KeyValue;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;
use yadkv_client::Client;
use yadkv_client::WhenFull;
use yadkv_client::runtime::Runtime;
use yadkv_proto::ts::Ts;

/// A batch is committed once it reaches either limit, with which it still takes one phase.
const BATCH_BYTES: usize = 2 << 20;
const BATCH_ROWS: usize = 4096;
/// The bytes of an operation besides its key and value.
const REQUEST_OVERHEAD_BYTES: usize = 32;
/// The source of an import that has not reached its etcd yet.
const UNKNOWN_SOURCE: u64 = 0;

#[derive(Clone, Copy)]
struct Grant {
    position: Position,
    ttl: i64,
}

/// The keys, leases and policy include the rows that are not committed yet.
pub(super) struct Target {
    log: Log,
    /// The last committed head, and the one that will follow it.
    last: Head,
    next: Head,
    keys: BTreeMap<Box<[u8]>, Version>,
    grants: BTreeMap<LeaseId, Grant>,
    policy: Policy,
    /// The XOR of the checksums of the keys and leases.
    digest: u64,
    /// The size of all keys and values, and the limit on it.
    stored_bytes: u64,
    storage_quota: Option<u64>,
    /// The largest value that the stores accept.
    value_bytes_max: usize,
    pub(super) needs: Needs,
    rows: Vec<Written>,
    replaced: Vec<Bytes>,
    bytes: usize,
}

fn refuse<T>(reason: impl Into<String>) -> Result<T, CommandError> {
    Err(CommandError::Refused(reason.into()))
}

fn put_of(kv: &KeyValue) -> Put {
    Put {
        revision: Revision(kv.mod_revision),
        create_revision: Revision(kv.create_revision),
        version: kv.version,
        lease: LeaseId(kv.lease),
        size: kv.value.len() as u32,
    }
}

fn size_of_put(key: &[u8], put: &Put) -> u64 {
    key.len() as u64 + u64::from(put.size)
}

impl Target {
    /// Loads what an earlier import has written. Fronts refuse a new log from here on, even if etcd is never reached.
    pub(super) async fn open(
        runtime: &dyn Runtime,
        client: Client,
        options: &ImportOptions,
    ) -> Result<Self, CommandError> {
        const USED: &str = "a front or `advance` has used it, and an import would replace its data: name a new keyspace";
        let log = Log::new(client, &options.keyspace);
        log.create(runtime, Secret(options.secret)).await?;
        let last = idle_head(runtime, &log).await?;
        if last.import.is_none() && last.revision > Revision::FIRST {
            return refuse(USED);
        }
        log.mark(runtime).await?;
        let timestamp = log.now().await.map_err(LogError::from)?;
        let region_version = match log.check_original(&last, timestamp).await {
            Err(LogError::Fatal(Fatal::RolledBack)) => {
                return refuse(
                    "it was restored or recovered, so an import cannot go on there: name a new keyspace",
                );
            }
            checked => checked?,
        };
        let mut keys = BTreeMap::new();
        let mut grants = BTreeMap::new();
        let mut policy = Policy::default();
        let mut digest = 0;
        let mut stored_bytes = 0;
        let mut has_rows = false;
        let scan = log.scan(timestamp, last.key, |Row { position, record }| {
            has_rows = true;
            match record {
                Record::Put { key, put } => {
                    stored_bytes += size_of_put(&key, &put);
                    keys.insert(key[..].into(), Version { position, put });
                    digest ^= checksum(position);
                }
                Record::Grant { lease, ttl } => {
                    grants.insert(lease, Grant { position, ttl });
                    digest ^= checksum(position);
                }
                Record::Auth(record) => drop(policy.apply(position, &record)),
                // Only fronts write these, so the log is refused below.
                Record::Deletion { .. } | Record::Revocation { .. } => {}
            }
        });
        log.protect(runtime, "etcd-import", timestamp, scan).await?;
        // Grants and users take no revision, so a log can have been used although its revision is still the first.
        if last.import.is_none() && has_rows {
            return refuse(USED);
        }
        let mut next = last
            .clone()
            .taken_over(Term(timestamp.version()), None, last.capacity);
        next.region_version = region_version;
        next.import = Some(last.import.unwrap_or(Import {
            source: UNKNOWN_SOURCE,
            is_complete: false,
        }));
        let mut target = Self {
            value_bytes_max: log.value_bytes_max().await?,
            needs: Needs::default(),
            log,
            last,
            next,
            keys,
            grants,
            policy,
            digest,
            stored_bytes,
            storage_quota: options.storage_quota,
            rows: Vec::new(),
            replaced: Vec::new(),
            bytes: 0,
        };
        // A complete import stays usable until `begin`, so that repeating it after etcd is gone does no harm.
        if target.last.import.is_none() {
            target.commit().await?;
        }
        Ok(target)
    }

    /// Binds the log to an etcd, and closes it to fronts.
    pub(super) async fn begin(&mut self, source: &ResponseHeader) -> Result<(), CommandError> {
        let earlier = self.last.import.map_or(UNKNOWN_SOURCE, |one| one.source);
        if earlier != UNKNOWN_SOURCE && earlier != source.cluster_id {
            return refuse("it has an import from another etcd cluster: name a new keyspace");
        }
        // The last import has ended one revision above etcd's.
        if self.last.revision > Revision(source.revision).next() {
            return refuse("etcd's revision is below that of the last import: name a new keyspace");
        }
        self.next.import = Some(Import {
            source: source.cluster_id,
            is_complete: false,
        });
        self.commit().await
    }

    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }

    pub(super) fn has_lease(&self, key: &[u8]) -> bool {
        let version = self.keys.get(key);
        version.is_some_and(|version| version.put.lease != LeaseId::NONE)
    }

    /// Makes the keys in a page's range equal to the page.
    pub(super) async fn replace(&mut self, page: Page) -> Result<(), CommandError> {
        let end = page
            .end
            .as_deref()
            .map_or(Bound::Unbounded, Bound::Excluded);
        // An interrupted import may have copied keys that etcd has deleted since, and no event will report that.
        let known = self
            .keys
            .range::<[u8], _>((Bound::Included(&page.start[..]), end));
        let is_gone = |key: &&[u8]| page.kvs.binary_search_by(|kv| kv.key[..].cmp(key)).is_err();
        let gone = known.map(|(key, _)| &key[..]).filter(is_gone);
        for key in Vec::from_iter(gone.map(<[u8]>::to_vec)) {
            self.delete(&key).await?;
        }
        for kv in page.kvs {
            self.put(kv).await?;
        }
        Ok(())
    }

    pub(super) async fn put(&mut self, kv: KeyValue) -> Result<(), CommandError> {
        if kv.key.len() > KEY_BYTES_MAX {
            return refuse(format!(
                "the key \"{}\"… has {} bytes, and at most {KEY_BYTES_MAX} are allowed: delete it in etcd",
                quote(&kv.key),
                kv.key.len()
            ));
        }
        if kv.value.len() > self.value_bytes_max {
            return refuse(format!(
                "the value of the key \"{}\" has {} bytes, and the stores' region.entry_size is {}: raise that on every store, or delete the key in etcd",
                quote(&kv.key),
                kv.value.len(),
                self.value_bytes_max
            ));
        }
        if kv.key.len() + kv.value.len() > REQUEST_BYTES_DEFAULT - REQUEST_OVERHEAD_BYTES {
            // A transaction that replaces the value also compares its key, and reads it if that fails.
            let bytes = kv.value.len() + 3 * (kv.key.len() + REQUEST_OVERHEAD_BYTES);
            self.needs.request_bytes = Some(bytes).max(self.needs.request_bytes);
        }
        let put = put_of(&kv);
        if self.keys.get(&kv.key[..]).is_some_and(|old| old.put == put) {
            return Ok(());
        }
        // Both rows are in one batch, so that an interrupted import never finds two of a key.
        self.stage_deletion(&kv.key);
        self.stored_bytes += size_of_put(&kv.key, &put);
        self.check_quota()?;
        let key = kv.key.clone();
        let position = self.stage(Record::Put { key, put }, kv.value);
        self.digest ^= checksum(position);
        self.keys
            .insert(kv.key[..].into(), Version { position, put });
        self.commit_if_full().await
    }

    /// The stores enforce a quota only a minute later, by when the fronts would have started, and would lose their leader.
    fn check_quota(&self) -> Result<(), CommandError> {
        match self.storage_quota {
            Some(quota) if self.stored_bytes > quota => refuse(format!(
                "etcd's data does not fit the keyspace's storage quota of {quota} bytes: have an admin raise or remove that with `yadkv ctl keyspace quota`, and run the import again"
            )),
            _ => Ok(()),
        }
    }

    pub(super) async fn delete(&mut self, key: &[u8]) -> Result<(), CommandError> {
        self.stage_deletion(key);
        self.commit_if_full().await
    }

    /// Returns the stored value of each key that has a row with the same revisions, version and lease.
    pub(super) async fn read_back(&self, kvs: &[KeyValue]) -> Result<Vec<Option<Bytes>>, LogError> {
        let row_key = |kv: &KeyValue| {
            let position = self.keys.get(&kv.key[..]).map(|version| version.position);
            RowKey::of_put(position.unwrap_or_default(), &put_of(kv), &kv.key)
        };
        let keys = kvs.iter().map(row_key).collect();
        Ok(self.log.values(self.log.now().await?, keys).await?)
    }

    /// Writes the leases and users, and opens the log to fronts.
    pub(super) async fn finish(
        &mut self,
        revision: Revision,
        leases: BTreeMap<LeaseId, i64>,
        users: Users,
    ) -> Result<Imported, CommandError> {
        // An earlier import may have copied everything before the quota was set.
        self.check_quota()?;
        self.replace_leases(leases).await?;
        for kind in users.into_changes(&self.policy) {
            let record = AuthRecord {
                revision: self.policy.revision + 1,
                kind: Some(kind),
            };
            let position = self.stage(Record::Auth(Box::new(record.clone())), Bytes::new());
            let replaced = self.policy.apply(position, &record);
            self.replaced
                .extend(replaced.into_iter().map(RowKey::of_auth));
            self.commit_if_full().await?;
        }
        // The log has no events. A watcher that has seen etcd's last revision resumes here, and any other is cancelled.
        let first = revision.next();
        let now = self.log.now().await.map_err(LogError::from)?;
        let head = &mut self.next;
        head.revision = first;
        head.compacted = first;
        head.cleaning = first;
        head.cleaned = first;
        head.origin = Origin {
            revision: first,
            ms: Ts(now.version()).physical_ms(),
        };
        // Only this last batch opens the log, so a front never serves keys without their leases and users.
        head.import = head.import.map(|import| Import {
            is_complete: true,
            ..import
        });
        self.commit().await?;
        Ok(self.summary(revision))
    }

    async fn replace_leases(
        &mut self,
        mut leases: BTreeMap<LeaseId, i64>,
    ) -> Result<(), CommandError> {
        // A lease may have ended in etcd just before its keys. They would otherwise stay for ever.
        for version in self.keys.values() {
            if version.put.lease != LeaseId::NONE {
                leases.entry(version.put.lease).or_insert(LEASE_TTL_MIN);
            }
        }
        for (lease, grant) in self.grants.clone() {
            if leases.get(&lease) != Some(&grant.ttl) {
                self.grants.remove(&lease);
                self.digest ^= checksum(grant.position);
                self.replaced
                    .push(RowKey::of_grant(grant.position, lease, grant.ttl));
                self.commit_if_full().await?;
            }
        }
        for (lease, ttl) in leases {
            if !self.grants.contains_key(&lease) {
                let position = self.stage(Record::Grant { lease, ttl }, Bytes::new());
                self.digest ^= checksum(position);
                self.grants.insert(lease, Grant { position, ttl });
                self.commit_if_full().await?;
            }
        }
        Ok(())
    }

    fn summary(&self, revision: Revision) -> Imported {
        let key_bytes = self.keys.keys().map(|key| key.len()).sum();
        let sizes = self.keys.values().map(|one| u64::from(one.put.size));
        let users = self.policy.users();
        Imported {
            revision: revision.0,
            keys: self.keys.len(),
            value_bytes: sizes.sum(),
            index_bytes: Index::bytes_without_history(
                self.keys.len(),
                key_bytes,
                self.grants.len(),
            ),
            leases: self.grants.len(),
            users: self.policy.users().count(),
            roles: self.policy.roles().count(),
            needs: self.needs,
            is_auth_enabled: self.policy.is_enabled(),
            users_without_password: users.filter(|user| user.password_hash.is_empty()).count(),
        }
    }

    fn next_position(&self) -> Position {
        Position(self.last.key.position.next().0 + self.rows.len() as u64)
    }

    fn stage(&mut self, record: Record, value: Bytes) -> Position {
        let position = self.next_position();
        let row = Row { position, record };
        self.bytes += row.bytes();
        self.rows.push(Written { row, value });
        position
    }

    fn stage_deletion(&mut self, key: &[u8]) {
        if let Some(old) = self.keys.remove(key) {
            self.digest ^= checksum(old.position);
            self.stored_bytes -= size_of_put(key, &old.put);
            self.bytes += key.len();
            self.replaced
                .push(RowKey::of_put(old.position, &old.put, key));
        }
    }

    async fn commit_if_full(&mut self) -> Result<(), CommandError> {
        if self.bytes >= BATCH_BYTES || self.rows.len() + self.replaced.len() >= BATCH_ROWS {
            self.commit().await?;
        }
        Ok(())
    }

    pub(super) async fn flush(&mut self) -> Result<(), CommandError> {
        if !self.rows.is_empty() || !self.replaced.is_empty() {
            self.commit().await?;
        }
        Ok(())
    }

    async fn commit(&mut self) -> Result<(), CommandError> {
        self.next.key.position = self.next_position();
        self.next.digest = self.digest ^ self.policy.digest;
        let batch = Batch {
            rows: std::mem::take(&mut self.rows),
            head: self.next.clone(),
        };
        let replaced = std::mem::take(&mut self.replaced);
        self.bytes = 0;
        let append = self.log.begin(WhenFull::Wait).await?;
        // The keys in memory are already ahead of the log, so any failure ends the import. The next one loads what was
        // committed.
        append.commit(self.last.key, &batch, &replaced).await?;
        self.last = batch.head;
        Ok(())
    }
}
