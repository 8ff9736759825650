//! The data directory: whose it is, who holds it, and the two engines in it.
//!
//! | path | content |
//! |---|---|
//! | `LOCK` | held exclusively while a process uses the directory |
//! | `MEMBER` | TOML: format, this member's id, the members of its first start, the cluster id once known, the directory's life; whether it joined a cluster, and whether members have changed since |
//! | `kv/` | the replicated state; no log of its own, what was not flushed is replayed from the Raft log |
//! | `raft/` | log and hard state; synced; begins no later than what `kv/` has flushed |
//!
//! *Place*: [`crate::node`] opens it first.
//!
//! *Life of a directory*: engines are created → `MEMBER` is written and synced → only then does the member
//! speak to others. So a directory without `MEMBER` has never promised anything, and one with `MEMBER` but
//! without `raft/` has lost its promises, or without `kv/` what a shortened log no longer tells: both are refused.
//!
//! The *life* is a random number, drawn when the directory is made (by an earlier release's directory: when this release
//! first opens it). By it the other members tell a member that lost its directory: `yadkv_placement_core::member`.
//!
//! *Invariants*: a directory belongs to one member of one cluster for ever.
//!
//! *Limits and failure*: damage found while opening ends the process, with file and offset.
//!
//! *Next stop*: `yadkv_engine::rocks`, `yadkv_engine::journal`.

use fs4::fs_std::FileExt;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::Write;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use yadkv_consensus::{FIRST_INDEX, LogStore, Start};
use yadkv_engine::Engine;
use yadkv_engine::journal::{self, Journal, QUIET};
use yadkv_engine::rocks::{BlockCache, FamilyOptions, Options, Rocks};
use yadkv_placement_core::GROUP;
use yadkv_placement_core::{Config, FAMILIES, MemberAddress};
use yadkv_tls::host_and_port;

/// Why a data directory cannot be used; tell the operator.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The operating system refused something.
    #[error("{path}: {source}")]
    Io {
        /// The path.
        path: String,
        /// What it said.
        source: std::io::Error,
    },
    /// Another process has it.
    #[error("{0} is in use by another process: stop it, or choose another --data-dir")]
    InUse(String),
    /// It belongs to another member, or its marker cannot be read.
    #[error("{path}: {reason}: choose another --data-dir, or correct the list of members")]
    Identity {
        /// The path.
        path: String,
        /// What does not match.
        reason: String,
    },
    /// An engine is damaged or locked.
    #[error(transparent)]
    Engine(#[from] yadkv_engine::Error),
    /// The log cannot be opened.
    #[error(transparent)]
    Log(#[from] yadkv_consensus::OpenError),
    /// The log is gone, and with it the votes that this member gave.
    #[error(
        "{0} is gone: without it this member must not vote. Put it back as it was; if it is \
         lost, empty the whole data directory and start the member again: it says how it is \
         taken in anew"
    )]
    LogGone(String),
    /// The state is gone, which the log alone does not make again.
    #[error(
        "{0} is gone, and the log no longer tells what was in it: put it back as it was; if it \
         is lost, empty the whole data directory and start the member again: it says how it is \
         taken in anew"
    )]
    StateGone(String),
}

/// Content of `MEMBER`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Marker {
    /// 1.
    format: u32,
    member_id: u64,
    /// `ID=URL` of every member.
    members: Vec<String>,
    /// 0 until known.
    cluster_id: u64,
    /// In hexadecimal, since TOML's numbers have a sign; 0 in a directory of an earlier release.
    #[serde(default, with = "hex")]
    life: u64,
    /// It was taken in by members that were there before.
    #[serde(default)]
    joined: bool,
    /// The cluster has had other members since: it keeps the list, and whatever is configured does not count.
    #[serde(default)]
    changed: bool,
}

/// A member's place in a cluster that keeps the list itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// Its id.
    pub member: u64,
    /// Ids and addresses of all members when it was first started.
    pub members: Vec<(u64, String)>,
    /// It joined, and begins without a vote.
    pub learns: bool,
}

impl Place {
    /// Where the member of a data directory belongs; none if that is for the configuration to say.
    pub fn of(root: &Path) -> Result<Option<Self>, OpenError> {
        let marker = read_marker(&root.join("MEMBER"))?;
        let kept = marker.filter(|marker| marker.joined || marker.changed);
        Ok(kept.map(|marker| Self {
            member: marker.member_id,
            members: marker.members.iter().filter_map(|one| place(one)).collect(),
            learns: marker.joined,
        }))
    }
}

/// Of `ID=URL`.
fn place(written: &str) -> Option<(u64, String)> {
    let (id, url) = written.split_once('=')?;
    Some((id.parse().ok()?, host_and_port(url).to_owned()))
}

/// Whether a member has ever run on a data directory.
pub fn is_new(root: &Path) -> Result<bool, OpenError> {
    Ok(read_marker(&root.join("MEMBER"))?.is_none())
}

const MARKER_FORMAT: u32 = 1;
/// One file of the log.
const SEGMENT_BYTES: u64 = 4 << 20;
/// Of its files that are kept for later: it writes little.
const KEPT_BYTES: u64 = 4 * SEGMENT_BYTES;

/// An opened data directory.
pub struct Data {
    /// The replicated state.
    pub kv: Arc<dyn Engine>,
    /// The log.
    pub log: LogStore,
    /// Whether a member ever spoke from here.
    pub start: Start,
    /// The number that tells this directory from every other one that the member has had. Never 0.
    pub life: u64,
    /// Where the cluster's identity is written once it is known.
    pub identity: Identity,
    /// The lock on the directory.
    pub lock: File,
}

/// Keeps `MEMBER` true.
pub struct Identity {
    path: PathBuf,
    marker: Marker,
}

impl Data {
    /// Opens or creates the directory of the member that `config` describes. `chance` is its life if it has none yet.
    pub fn open(
        root: &Path,
        memory_bytes: usize,
        config: &Config,
        chance: NonZeroU64,
    ) -> Result<Self, OpenError> {
        fs::create_dir_all(root).map_err(io(root))?;
        let lock = lock(root)?;
        let path = root.join("MEMBER");
        let known = read_marker(&path)?;
        let raft_path = root.join("raft");
        if known.is_some() && !journal::exists(&raft_path) {
            return Err(OpenError::LogGone(raft_path.display().to_string()));
        }
        let kv_path = root.join("kv");
        let kv_existed = kv_path.join("CURRENT").exists();
        let wanted = wanted(config);
        if let Some(known) = &known {
            check_identity(&path, known, &wanted)?;
        }
        let cache = BlockCache::new(memory_bytes / 2);
        let kv = open_state(&kv_path, &cache, memory_bytes / 4)?;
        let options = journal::Options {
            families: yadkv_consensus::FAMILIES.to_vec(),
            segment_bytes: SEGMENT_BYTES,
            kept_bytes: KEPT_BYTES,
            quiet: QUIET,
        };
        let raft = Arc::new(Journal::open(&raft_path, options)?);
        let log = LogStore::open(raft, memory_bytes / 8)?;
        let shortened = log.truncated_index(GROUP)? > Some(FIRST_INDEX);
        if shortened && !kv_existed {
            return Err(OpenError::StateGone(kv_path.display().to_string()));
        }
        let start = if known.is_some() {
            Start::Restart
        } else {
            Start::Bootstrap
        };
        let mut marker = known.unwrap_or(wanted);
        let fresh = marker.life == 0;
        if fresh {
            marker.life = chance.get();
        }
        let identity = Identity { path, marker };
        if fresh {
            identity.write()?;
        }
        Ok(Self {
            kv,
            log,
            start,
            life: identity.marker.life,
            identity,
            lock,
        })
    }
}

impl Identity {
    /// The cluster's identity is known: writes it down, or says that it is another than the directory's.
    pub fn note(&mut self, cluster_id: u64) -> Result<(), OpenError> {
        match self.marker.cluster_id {
            known if known == cluster_id => Ok(()),
            0 => {
                self.marker.cluster_id = cluster_id;
                self.write()
            }
            known => Err(OpenError::Identity {
                path: self.path.display().to_string(),
                reason: format!(
                    "it belongs to cluster {known}, the state beside it to {cluster_id}"
                ),
            }),
        }
    }

    /// The cluster keeps the list of its members from now on.
    pub fn note_change(&mut self) -> Result<(), OpenError> {
        if self.marker.changed {
            return Ok(());
        }
        self.marker.changed = true;
        self.write()
    }

    /// Writes a new file, syncs it, and puts it in the place of the old one.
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

/// How a life is written.
mod hex {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub(super) fn serialize<S: Serializer>(life: &u64, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&format!("{life:016x}"))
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
    match lock.try_lock_exclusive().map_err(io(&path))? {
        true => Ok(lock),
        false => Err(OpenError::InUse(root.display().to_string())),
    }
}

fn wanted(config: &Config) -> Marker {
    let members = config.members.iter();
    // Whether members speak TLS is no part of who they are: a cluster may begin to.
    let url = |member: &MemberAddress| format!("http://{}", host_and_port(&member.client_url));
    Marker {
        format: MARKER_FORMAT,
        member_id: config.member.0,
        members: members
            .map(|member| format!("{}={}", member.id.0, url(member)))
            .collect(),
        cluster_id: 0,
        life: 0,
        joined: config.members.iter().any(|member| member.learns),
        changed: false,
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
            "format {other}, this release knows {MARKER_FORMAT}"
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
    let mut options = Options::new(families, cache.clone()).unlogged();
    options.write_buffer_bytes = write_buffer_bytes;
    Ok(Arc::new(Rocks::open(path, &options)?))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use yadkv_proto::id::PeerId;

    /// A directory of an earlier release has no life: it gets one when it is first opened, and keeps it.
    #[test]
    fn a_directory_has_one_life() {
        let directory = tempfile::TempDir::new().unwrap();
        let member = MemberAddress {
            id: PeerId(1),
            name: "pd-1".into(),
            client_url: "http://10.0.0.1:2379".into(),
            peer_url: "http://10.0.0.1:2379".into(),
            learns: false,
        };
        let config = Config::new(PeerId(1), vec![member], 1, 1);
        let life = |chance: u64| {
            let chance = NonZeroU64::new(chance).unwrap();
            Data::open(directory.path(), 32 << 20, &config, chance)
                .unwrap()
                .life
        };
        assert_eq!([life(u64::MAX), life(2)], [u64::MAX; 2]);
        let path = directory.path().join("MEMBER");
        let text = fs::read_to_string(&path).unwrap();
        let lines = text.lines().filter(|line| !line.starts_with("life"));
        fs::write(&path, lines.collect::<Vec<_>>().join("\n")).unwrap();
        assert_eq!([life(3), life(4)], [3; 2]);
    }

    #[test]
    fn a_member_that_begins_to_speak_tls_is_the_same_one() {
        let marker = |scheme: &str| {
            let url = format!("{scheme}://10.0.0.1:2379");
            let member = MemberAddress {
                id: PeerId(1),
                name: "pd-1".into(),
                client_url: url.clone(),
                peer_url: url,
                learns: false,
            };
            wanted(&Config::new(PeerId(1), vec![member], 1, 1))
        };
        let (plain, encrypted) = (marker("http"), marker("https"));
        assert_eq!(plain.members, ["1=http://10.0.0.1:2379"]);
        assert!(check_identity(Path::new("MEMBER"), &plain, &encrypted).is_ok());
    }
}
