//! The operator's destination, with its outages, its lost objects and its encryption keys.

use crate::backup::actor::LIMITS;
use crate::machine::EPOCH_MS;
use crate::random::Random;
use bytes::Bytes;
use futures::FutureExt;
use futures::executor::block_on;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use yadkv_backup::job::Input;
use yadkv_backup::repository::catalog::chain;
use yadkv_backup::repository::{Repository, object_name, timeline};
use yadkv_backup::storage::memory::Memory;
use yadkv_backup::storage::{Decrypt, Encrypt, Listing, Storage};
use yadkv_backup::task::{RateLimit, TaskDispatcher, Worker};
use yadkv_backup::{Error, JobLimits, Result};
use yadkv_client::Client;
use yadkv_client::runtime::Runtime;
use yadkv_proto::backuppb::{Backup, Manifest};
use yadkv_proto::time::Moment;

pub(super) struct Destination {
    objects: Arc<Memory>,
    runtime: Arc<dyn Runtime>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    outage_until: Moment,
    /// The number of the key for which new files are encrypted.
    key: u8,
    /// The objects that are lost or corrupt.
    damaged: BTreeSet<String>,
    /// The time of each object's last write.
    written_ms: BTreeMap<String, u64>,
}

/// Some times that a backup lists for a keyspace.
#[derive(Clone, Copy, Debug)]
pub(super) struct Listed {
    pub(super) backup_id: u64,
    pub(super) from: u64,
    pub(super) to: u64,
    /// False if the backup or one that it continues has a lost or corrupt object.
    pub(super) is_intact: bool,
}

/// A key pair, whose encryption is a prefix with its number.
struct Key(u8);

/// The private keys from this number on.
struct Identities(u8);

impl Encrypt for Key {
    fn encrypt(&self, plain: &[u8]) -> std::result::Result<Bytes, String> {
        Ok([&[self.0], plain].concat().into())
    }

    fn recipients(&self) -> u64 {
        u64::from(self.0) + 1
    }
}

impl Decrypt for Identities {
    fn decrypt(&self, encrypted: &[u8]) -> std::result::Result<Bytes, String> {
        match encrypted.split_first() {
            Some((key, plain)) if *key >= self.0 => Ok(Bytes::copy_from_slice(plain)),
            _ => Err("the identity is not one of its recipients".into()),
        }
    }
}

impl Destination {
    pub(super) fn new(runtime: Arc<dyn Runtime>) -> Arc<Self> {
        Arc::new(Self {
            objects: Arc::default(),
            runtime,
            state: Mutex::default(),
        })
    }

    /// Returns a job's input, which has the private keys from `oldest_key` on.
    pub(super) fn input(self: &Arc<Self>, client: &Client, oldest_key: u8) -> Input {
        let worker = Worker {
            client: client.clone(),
            repository: Repository {
                storage: self.clone(),
                encrypt: Some(Arc::new(Key(self.key()))),
                decrypt: Some(Arc::new(Identities(oldest_key))),
            },
            rate_limit: Arc::new(RateLimit::new(0)),
            streams: Arc::default(),
            limits: JobLimits {
                fence_wait: Duration::from_secs(2),
                ..LIMITS
            },
        };
        Input::Repository(TaskDispatcher::local(worker, 4))
    }

    pub(super) fn key(&self) -> u8 {
        self.state.lock().key
    }

    pub(super) fn change_key(&self) {
        self.state.lock().key += 1;
    }

    pub(super) fn begin_outage(&self, length: Duration) {
        self.state.lock().outage_until = self.runtime.now().after(length);
    }

    /// Deletes one object of a complete backup, or flips one of its bytes, and returns its name.
    pub(super) fn damage_object(&self, random: &mut Random, flips: bool) -> Option<String> {
        let backups = self.backups();
        let newest = backups.last()?;
        let any = &backups[random.below(backups.len() as u64) as usize];
        let backup = random.pick(&[newest, any]);
        let mut objects = self.objects.0.lock();
        let folder = format!("data/{}/", backup.id);
        let own = objects
            .keys()
            .filter(|name| name.starts_with(&folder) && !name.contains('.'));
        let own = Vec::from_iter(own.cloned());
        let name = own.get(random.below(own.len().max(1) as u64) as usize)?;
        let mut bytes = Vec::from(objects.remove(name)?);
        if flips {
            let position = random.below(bytes.len() as u64) as usize;
            bytes[position] ^= 1;
            objects.insert(name.clone(), bytes.into());
            self.note_write(name);
        }
        self.state.lock().damaged.insert(name.clone());
        Some(name.clone())
    }

    fn note_write(&self, name: &str) {
        let written_ms = EPOCH_MS + self.runtime.now().since(Moment(0)).as_millis() as u64;
        self.state
            .lock()
            .written_ms
            .insert(name.to_owned(), written_ms);
    }

    pub(super) fn has_damage(&self) -> bool {
        !self.state.lock().damaged.is_empty()
    }

    pub(super) fn catalog(&self) -> Manifest {
        block_on(Repository::new(self.objects.clone()).catalog()).unwrap_or_default()
    }

    /// Returns the complete backups.
    pub(super) fn backups(&self) -> Vec<Backup> {
        let mut backups = self.catalog().backups;
        backups.retain(|backup| backup.complete);
        backups
    }

    /// Returns the listed times by keyspace id. It shares no code with the choice of a restore.
    pub(super) fn listed(&self) -> BTreeMap<u32, Vec<Listed>> {
        let repository = Repository::new(self.objects.clone());
        let backups = self.backups();
        let names = self.state.lock().damaged.clone();
        let is_damaged = |backup: &&Backup| {
            let Ok(index) = block_on(repository.index(&[backup])) else {
                return true;
            };
            let files = index.all_pieces().filter_map(|piece| piece.file);
            files
                .chain(backup.metadata)
                .any(|object| names.contains(&object_name(&object)))
        };
        let damaged = backups
            .iter()
            .filter(|_| !names.is_empty())
            .filter(is_damaged);
        let damaged = BTreeSet::from_iter(damaged.map(|backup| backup.id));
        let mut listed = BTreeMap::<u32, Vec<Listed>>::new();
        for backup in &backups {
            let lineage = chain(&backups, backup).unwrap_or_default();
            let is_intact = lineage.iter().all(|one| !damaged.contains(&one.id));
            let mut windows = timeline::decode(&backup.windows);
            for keyspace in block_on(repository.metadata(backup))
                .unwrap_or_default()
                .keyspaces
            {
                let times = windows.remove(&Some(keyspace.name)).unwrap_or_default();
                let own = times.intervals().iter().map(|window| Listed {
                    backup_id: backup.id,
                    from: window.from.0,
                    to: window.to.0,
                    is_intact,
                });
                listed.entry(keyspace.id).or_default().extend(own);
            }
        }
        listed
    }

    async fn call<'a, T>(&self, request: impl FnOnce() -> BoxFuture<'a, Result<T>>) -> Result<T> {
        self.runtime.sleep(Duration::from_millis(2)).await;
        if self.runtime.now() < self.state.lock().outage_until {
            return Err(Error::Storage("the object store asks to slow down".into()));
        }
        request().await
    }
}

impl Storage for Destination {
    fn get<'a>(&'a self, name: &'a str, size_max: u64) -> BoxFuture<'a, Result<Option<Bytes>>> {
        self.call(move || self.objects.get(name, size_max)).boxed()
    }

    fn put<'a>(&'a self, name: &'a str, bytes: Bytes) -> BoxFuture<'a, Result<()>> {
        let put = move || {
            self.note_write(name);
            self.objects.put(name, bytes)
        };
        self.call(put).boxed()
    }

    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> BoxFuture<'a, Result<bool>> {
        self.call(move || self.objects.create(name, bytes)).boxed()
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        self.call(move || self.objects.delete(name)).boxed()
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Listing>> {
        async move {
            let mut listing = self.call(move || self.objects.list(folder)).await?;
            // A run is far shorter than the day after which pruning takes an object for a leftover.
            for object in &mut listing.objects {
                let name = format!("{folder}/{}", object.name);
                let written_ms = self.state.lock().written_ms.get(&name).copied();
                object.modified_ms = written_ms.unwrap_or(EPOCH_MS);
            }
            Ok(listing)
        }
        .boxed()
    }
}
