//! The data directory, with its lock, identity file and two engines.
//!
//! | path | content |
//! |---|---|
//! | `LOCK` | locked exclusively while a process uses the directory |
//! | `MEMBER` | TOML: format, member id, initial members, current addresses, cluster id, incarnation, flags |
//! | `kv/` | the replicated state; it has no WAL, so the Raft log replays unflushed writes |
//! | `raft/` | the synced log and hard state; it starts no later than what `kv/` has flushed |
//!
//! The engines are created first, then `MEMBER` is synced, and only then does the member send
//! messages. A directory without `MEMBER` has therefore never voted or acknowledged anything. One
//! with `MEMBER` is rejected if `raft/` is missing, or if `kv/` is missing and the log has been
//! compacted. Corruption is reported with its file and offset.
//!
//! A directory belongs to one member of one cluster forever. Its *incarnation* is a random number,
//! chosen at creation or when it is first opened without one, by which the other members detect a lost
//! directory.

use serde::{Deserialize, Serialize};
use std::fs::{self, File, TryLockError};
use std::io::Write;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use yadkv_consensus::{FIRST_INDEX, LogStore, Start};
use yadkv_engine::Engine;
use yadkv_engine::journal::{self, Journal, MARKER_DELAY};
use yadkv_engine::rocks::{BlockCache, FamilyOptions, Options, Rocks};
use yadkv_placement_core::GROUP;
use yadkv_placement_core::{Config, FAMILIES, MemberAddress};
use yadkv_proto::recovery::BEFORE_ERASING_A_MEMBER;
use yadkv_util::host_and_port;

/// A failure to open the data directory, which needs an operator's attention.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("{path}: {source}")]
    Io {
        path: String,
        source: std::io::Error,
    },
    #[error("{0} is in use by another process: stop it, or choose another --data-dir")]
    InUse(String),
    /// The directory belongs to another member or cluster, or `MEMBER` is unreadable.
    #[error(
        "{path}: {reason}: check --data-dir and the list of members. {BEFORE_ERASING_A_MEMBER}"
    )]
    Identity { path: String, reason: String },
    /// An engine is corrupt or locked.
    #[error(transparent)]
    Engine(#[from] yadkv_engine::Error),
    #[error(transparent)]
    Log(#[from] yadkv_consensus::OpenError),
    /// The Raft log is missing, and with it this member's votes.
    #[error(
        "{0} is missing, so this member must not vote: restore it unchanged if you can. {BEFORE_ERASING_A_MEMBER}"
    )]
    LogMissing(String),
    /// The state is missing, and the compacted log cannot rebuild it.
    #[error(
        "{0} is missing and cannot be rebuilt from the compacted log: restore it unchanged if you can. \
         {BEFORE_ERASING_A_MEMBER}"
    )]
    StateMissing(String),
}

/// The contents of `MEMBER`. The field names are part of the on-disk format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Marker {
    format: u32,
    member_id: u64,
    /// Every member as `ID=URL`.
    members: Vec<String>,
    /// 0 until known.
    cluster_id: u64,
    /// The incarnation, in hexadecimal because TOML integers are signed; 0 from earlier releases.
    #[serde(default, with = "hex")]
    life: u64,
    /// True if the member joined an existing cluster.
    #[serde(default)]
    joined: bool,
    /// True if the membership has changed, so that `pd.members` is ignored.
    #[serde(default)]
    changed: bool,
    /// True if `yadkv pd --recover` has created the directory.
    #[serde(default)]
    rebuilt: bool,
    /// The members as `ID=URL` at their last known addresses, once those differ from `members`.
    #[serde(default)]
    addresses: Vec<String>,
}

/// The identity of a member that belongs to a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredMembership {
    pub member: u64,
    /// The ids and addresses of all members at its first start.
    pub members: Vec<(u64, String)>,
    /// Later addresses, which override those.
    pub addresses: Vec<(u64, String)>,
    /// True if it joined as a learner.
    pub is_learner: bool,
    /// True if the cluster's members are no longer the initial ones.
    pub has_changed: bool,
    /// True if it is the first member of a rebuilt PD.
    pub is_rebuilt: bool,
}

impl StoredMembership {
    /// Reads it from a data directory. Returns `None` until the member has formed or joined a cluster.
    pub fn of(root: &Path) -> Result<Option<Self>, OpenError> {
        let marker = read_marker(&root.join("MEMBER"))?;
        let kept =
            marker.filter(|marker| marker.joined || marker.changed || marker.cluster_id != 0);
        let parse = |list: &[String]| list.iter().filter_map(|one| parse_member(one)).collect();
        Ok(kept.map(|marker| Self {
            member: marker.member_id,
            members: parse(&marker.members),
            addresses: parse(&marker.addresses),
            is_learner: marker.joined,
            has_changed: marker.joined || marker.changed,
            is_rebuilt: marker.rebuilt,
        }))
    }
}

/// Formats members as `ID=URL`. The scheme is always `http`, so that a cluster can enable TLS later.
fn format_members(members: &[MemberAddress]) -> Vec<String> {
    let format = |member: &MemberAddress| {
        format!(
            "{}=http://{}",
            member.id.0,
            host_and_port(&member.client_url)
        )
    };
    members.iter().map(format).collect()
}

/// Parses `ID=URL`.
fn parse_member(written: &str) -> Option<(u64, String)> {
    let (id, url) = written.split_once('=')?;
    Some((id.parse().ok()?, host_and_port(url).to_owned()))
}

/// Returns whether no member has run in the directory yet.
pub fn is_new(root: &Path) -> Result<bool, OpenError> {
    Ok(read_marker(&root.join("MEMBER"))?.is_none())
}

const MARKER_FORMAT: u32 = 1;
/// The size of a log segment.
const SEGMENT_BYTES: u64 = 4 << 20;
/// The size of the segments kept for reuse, which is small because PD writes little.
const KEPT_BYTES: u64 = 4 * SEGMENT_BYTES;

pub struct DataDir {
    /// The state engine.
    pub kv: Arc<dyn Engine>,
    pub log: LogStore,
    pub start: Start,
    /// The directory's incarnation, never 0.
    pub incarnation: u64,
    pub identity: Identity,
    pub lock: File,
}

/// The writer of `MEMBER`.
pub struct Identity {
    path: PathBuf,
    marker: Marker,
}

impl DataDir {
    /// Opens or creates a member's directory. `random` becomes its incarnation if it has none.
    pub fn open(
        root: &Path,
        memory_bytes: usize,
        config: &Config,
        random: NonZeroU64,
    ) -> Result<Self, OpenError> {
        let mut data = Self::open_unmarked(root, memory_bytes, config)?;
        if data.incarnation == 0 {
            data.incarnation = random.get();
            data.identity.marker.life = random.get();
            data.identity.write()?;
        }
        Ok(data)
    }

    /// Opens or creates the engines, but neither writes `MEMBER` nor chooses an incarnation.
    pub(crate) fn open_unmarked(
        root: &Path,
        memory_bytes: usize,
        config: &Config,
    ) -> Result<Self, OpenError> {
        fs::create_dir_all(root).map_err(io(root))?;
        let lock = lock(root)?;
        let path = root.join("MEMBER");
        let known = read_marker(&path)?;
        let raft_path = root.join("raft");
        if known.is_some() && !journal::exists(&raft_path) {
            return Err(OpenError::LogMissing(raft_path.display().to_string()));
        }
        let kv_path = root.join("kv");
        let kv_existed = kv_path.join("CURRENT").exists();
        let wanted = expected_marker(config);
        if let Some(known) = &known {
            check_identity(&path, known, &wanted)?;
        }
        let cache = BlockCache::new(memory_bytes / 2);
        let kv = open_state(&kv_path, &cache, memory_bytes / 4)?;
        let options = journal::Options {
            families: yadkv_consensus::FAMILIES.to_vec(),
            segment_bytes: SEGMENT_BYTES,
            spare_bytes: KEPT_BYTES,
            marker_delay: MARKER_DELAY,
        };
        let raft = Arc::new(Journal::open(&raft_path, options)?);
        let log = LogStore::open(raft, memory_bytes / 8)?;
        let shortened = log.truncated_index(GROUP)? > Some(FIRST_INDEX);
        if shortened && !kv_existed {
            return Err(OpenError::StateMissing(kv_path.display().to_string()));
        }
        let start = if known.is_some() {
            Start::Restart
        } else {
            Start::Bootstrap
        };
        let identity = Identity {
            path,
            marker: known.unwrap_or(wanted),
        };
        Ok(Self {
            kv,
            log,
            start,
            incarnation: identity.marker.life,
            identity,
            lock,
        })
    }
}

impl Identity {
    /// Records the cluster id. Fails if the directory belongs to another cluster.
    pub fn record_cluster_id(&mut self, cluster_id: u64) -> Result<(), OpenError> {
        match self.marker.cluster_id {
            known if known == cluster_id => Ok(()),
            0 => {
                self.marker.cluster_id = cluster_id;
                self.write()
            }
            known => Err(OpenError::Identity {
                path: self.path.display().to_string(),
                reason: format!(
                    "it belongs to cluster {known}, but the stored state belongs to {cluster_id}"
                ),
            }),
        }
    }

    /// Returns the recorded cluster id, or 0.
    pub fn cluster_id(&self) -> u64 {
        self.marker.cluster_id
    }

    /// Records the current members, and whether the membership has ever changed.
    pub fn record_members(
        &mut self,
        members: &[MemberAddress],
        has_changed: bool,
    ) -> Result<(), OpenError> {
        let before = self.marker.clone();
        self.marker.changed |= has_changed;
        let current = format_members(members);
        // After a crash, the state may lack a member until it is found, so earlier addresses stay.
        let id = |one: &String| parse_member(one).map(|(id, _)| id);
        let addresses = &mut self.marker.addresses;
        addresses.retain(|old| current.iter().all(|new| id(new) != id(old)));
        addresses.extend(
            current
                .into_iter()
                .filter(|one| !before.members.contains(one)),
        );
        if self.marker == before {
            Ok(())
        } else {
            self.write()
        }
    }

    /// Marks a new directory as that of a rebuilt PD's first member.
    pub(crate) fn record_rebuild(&mut self) -> Result<(), OpenError> {
        self.marker.changed = true;
        self.marker.rebuilt = true;
        self.write()
    }

    /// Replaces the file atomically and durably.
    fn write(&self) -> Result<(), OpenError> {
        let text =
            toml::to_string(&self.marker).expect("a flat table of numbers and strings is TOML");
        let fresh = self.path.with_extension("new");
        let mut file = File::create(&fresh).map_err(io(&fresh))?;
        file.write_all(text.as_bytes()).map_err(io(&fresh))?;
        file.sync_all().map_err(io(&fresh))?;
        fs::rename(&fresh, &self.path).map_err(io(&self.path))?;
        let parent = self.path.parent().unwrap_or(Path::new("."));
        File::open(parent)
            .and_then(|directory| directory.sync_all())
            .map_err(io(parent))
    }
}

/// Serializes the incarnation as hexadecimal text.
mod hex {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub(super) fn serialize<S: Serializer>(incarnation: &u64, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&format!("{incarnation:016x}"))
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<u64, D::Error> {
        let written = String::deserialize(from)?;
        u64::from_str_radix(&written, 16).map_err(D::Error::custom)
    }
}

fn io(path: &Path) -> impl FnOnce(std::io::Error) -> OpenError {
    let path = path.display().to_string();
    move |source| OpenError::Io { path, source }
}

fn lock(root: &Path) -> Result<File, OpenError> {
    let path = root.join("LOCK");
    let lock = File::create(&path).map_err(io(&path))?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(OpenError::InUse(root.display().to_string())),
        Err(TryLockError::Error(error)) => Err(io(&path)(error)),
    }
}

fn expected_marker(config: &Config) -> Marker {
    Marker {
        format: MARKER_FORMAT,
        member_id: config.member.0,
        members: format_members(&config.members),
        cluster_id: 0,
        life: 0,
        joined: config.members.iter().any(|member| member.is_learner),
        changed: false,
        rebuilt: false,
        addresses: Vec::new(),
    }
}

fn read_marker(path: &Path) -> Result<Option<Marker>, OpenError> {
    let identity = |reason: String| OpenError::Identity {
        path: path.display().to_string(),
        reason,
    };
    let text = match fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io(path)(error)),
    };
    let marker: Marker =
        toml::from_str(&text).map_err(|error| identity(error.message().to_owned()))?;
    match marker.format {
        MARKER_FORMAT => Ok(Some(marker)),
        other => Err(identity(format!(
            "format {other}, but this release supports {MARKER_FORMAT}"
        ))),
    }
}

fn check_identity(path: &Path, known: &Marker, wanted: &Marker) -> Result<(), OpenError> {
    if (known.member_id, &known.members) == (wanted.member_id, &wanted.members) {
        return Ok(());
    }
    Err(OpenError::Identity {
        path: path.display().to_string(),
        reason: format!(
            "it belongs to member {} of {}, this is member {} of {}",
            known.member_id,
            known.members.join(","),
            wanted.member_id,
            wanted.members.join(",")
        ),
    })
}

fn open_state(
    path: &Path,
    cache: &BlockCache,
    write_buffer_bytes: usize,
) -> Result<Arc<dyn Engine>, yadkv_engine::Error> {
    let families = FAMILIES
        .iter()
        .map(|name| FamilyOptions::new(*name))
        .collect();
    let mut options = Options::new(families, cache.clone());
    options.write_buffer_bytes = write_buffer_bytes;
    Ok(Arc::new(Rocks::open(path, &options)?))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use yadkv_proto::id::PeerId;

    /// A directory from an earlier release gets an incarnation when first opened, and keeps it.
    #[test]
    fn a_directory_keeps_its_incarnation() {
        let directory = tempfile::TempDir::new().unwrap();
        let member = MemberAddress {
            id: PeerId(1),
            name: "pd-1".into(),
            client_url: "http://10.0.0.1:2379".into(),
            peer_url: "http://10.0.0.1:2379".into(),
            is_learner: false,
        };
        let config = Config::new(PeerId(1), vec![member], 1, 1);
        let incarnation = |random: u64| {
            let random = NonZeroU64::new(random).unwrap();
            DataDir::open(directory.path(), 32 << 20, &config, random)
                .unwrap()
                .incarnation
        };
        assert_eq!([incarnation(u64::MAX), incarnation(2)], [u64::MAX; 2]);
        let path = directory.path().join("MEMBER");
        let text = fs::read_to_string(&path).unwrap();
        let lines = text.lines().filter(|line| !line.starts_with("life"));
        fs::write(&path, lines.collect::<Vec<_>>().join("\n")).unwrap();
        assert_eq!([incarnation(3), incarnation(4)], [3; 2]);
    }

    #[test]
    fn enabling_tls_keeps_the_identity() {
        let marker = |scheme: &str| {
            let url = format!("{scheme}://10.0.0.1:2379");
            let member = MemberAddress {
                id: PeerId(1),
                name: "pd-1".into(),
                client_url: url.clone(),
                peer_url: url,
                is_learner: false,
            };
            expected_marker(&Config::new(PeerId(1), vec![member], 1, 1))
        };
        let plain = marker("http");
        let encrypted = marker("https");
        assert_eq!(plain.members, ["1=http://10.0.0.1:2379"]);
        assert!(check_identity(Path::new("MEMBER"), &plain, &encrypted).is_ok());
    }
}
