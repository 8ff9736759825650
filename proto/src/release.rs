//! The oldest release that may join a cluster, the stored formats that still open, and the feature levels of rolling
//! upgrades.
//!
//! # Programs
//!
//! No server works with a release before [`OLDEST`]. PD refuses the registration and the heartbeats of such a store,
//! and ignores the messages of such a member. A store stops if PD runs such a release, and the SDK and the command line
//! refuse to connect, because its servers would ignore fields of their requests. Each reports [`UPGRADE_STEP`].
//!
//! A store registers with a TiKV version, by which clients choose features, and carries its yadkv
//! version in the `git_hash` field.
//!
//! # Stored data
//!
//! The data of every release opens. `tests/cluster/data` has a data directory of each, and the backups.
//!
//! | data | formats that open | written by | read in |
//! |---|---|---|---|
//! | Raft log segments | 1 | 0.1 and 0.2 | `common/engine/src/journal/header.rs` |
//! | | 2 | 0.3 and later | |
//! | the Raft state in them | 1 | all | `common/consensus/src/layout.rs` |
//! | a store's records and log entries | 1 | all | `storage-node/core/src/region/layout.rs` |
//! | PD's records and log entries | 1 | all | `placement-driver/core/src/cluster/record.rs` |
//! | PD's file `MEMBER` | 1 | all | `placement-driver/server/src/data_dir.rs` |
//! | backups | 1 | builds before 0.3 | `layers/backup/core/src/format/mod.rs` |
//! | | 2 | 0.3 and later | |
//! | the log of an etcd front | 1 | 0.4.0 | `layers/etcd/core/src/log/head.rs` |
//! | | 2 | 0.5.0 and later, once all fronts of the keyspace run that | |
//! | watch cursors | `1-` | 0.3 and later | `client/src/watch/position.rs` |
//! | | `2-` | 0.4.0 and later | |
//! | | `3-` | 0.5.0 and later | |
//!
//! An old directory has two kinds of levels below those of [`OLDEST`]:
//!
//! - PD's record of a store has the level of the store's last registration. That store can return only with
//!   [`OLDEST_ENTRIES`] or more, so its record counts as that level.
//! - PD's state has a lower command level, which is 0 before 0.4.0, and its log has entries that were applied by the rules of
//!   that level. They are replayed by the same rules, and the leader then appends a `RaiseLevel`.

use crate::metapb::Store;

/// The TiKV version that stores report. client-java refuses API V2 below 6.1.0, and uses an older
/// lock resolver below 4.0.0.
pub const TIKV: &str = "6.1.0";

/// The oldest release that may join a cluster.
pub const OLDEST: &str = "0.5.0";
/// The entry level of [`OLDEST`], which every store has.
pub const OLDEST_ENTRIES: u32 = 8;
/// The command level of [`OLDEST`], which every PD member has.
pub const OLDEST_COMMANDS: u32 = 12;

/// The advice in every refusal of a release before [`OLDEST`].
pub const UPGRADE_STEP: &str = "stop all servers, and start them with the new release and the same data directories. \
     See \"Upgrading and restarting\" in the manual";

/// The feature level of the Raft entries that stores can apply. PD persists each store's level and
/// distributes the minimum, and no store proposes an entry above it.
///
/// | level | release | adds |
/// |---|---|---|
/// | 8 | 0.5.0 | all entries up to that release |
/// | 9 | after 0.5.0 | no entry, but [`RELIABLE_SCANS`] |
pub const ENTRIES: u32 = 9;
/// The entry level of the stores whose scans miss no write. A scan of 0.5.0 could pass over a lock that a commit had
/// removed after the scan's snapshot, and then returned the key as it was before that commit.
pub const RELIABLE_SCANS: u32 = 9;

/// The feature level of the commands that PD can apply, which members exchange. The leader persists
/// it with a `RaiseLevel` once all members have it, and proposes no command above the persisted level.
///
/// | level | release | adds |
/// |---|---|---|
/// | 12 | 0.5.0 | all commands up to that release |
pub const COMMANDS: u32 = 12;

/// Formats the cluster version that PD sends to stores: its own release and the minimum entry level.
pub fn cluster(own: &str, entries: u32) -> String {
    format!("{own}/{entries}")
}

/// Parses the entry level from the result of [`cluster`].
pub fn entries_of_cluster(version: &str) -> u32 {
    let level = version
        .split_once('/')
        .and_then(|(_, level)| level.parse().ok());
    level.unwrap_or(0)
}

/// Returns PD's release from the result of [`cluster`] or from a member's `binary_version`, if it precedes [`OLDEST`].
/// TiKV's versions never do, because they are higher or begin with a letter.
pub fn outdated_pd(version: &str) -> Option<&str> {
    let numbers = |release: &str| -> Option<Vec<u32>> {
        release.split('.').map(|part| part.parse().ok()).collect()
    };
    let own = version.split_once('/').map_or(version, |(own, _)| own);
    (numbers(own)? < numbers(OLDEST)?).then_some(own)
}

/// The prefix of the yadkv version in `git_hash`.
const OWN: &str = "yadkv-";

/// Sets the version fields of a store that runs release `own`.
pub fn tell(own: &str, store: Store) -> Store {
    Store {
        version: TIKV.into(),
        git_hash: format!("{OWN}{own}/{ENTRIES}"),
        ..store
    }
}

/// Returns a store's yadkv version. The first release reported it in `version`.
pub fn own(store: &Store) -> &str {
    let version = store.git_hash.strip_prefix(OWN);
    version.map_or(&store.version, |version| {
        version.split_once('/').map_or(version, |(own, _)| own)
    })
}

/// Returns a store's entry level (see [`ENTRIES`]).
pub fn entries(store: &Store) -> u32 {
    let version = store.git_hash.strip_prefix(OWN);
    let level = version.and_then(|version| version.split_once('/')?.1.parse().ok());
    level.unwrap_or(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_see_tikvs_version_and_people_ours() {
        let store = tell("0.2.0", Store::default());
        assert_eq!((&store.version[..], own(&store)), ("6.1.0", "0.2.0"));
        let before = Store {
            version: "0.1.0".into(),
            ..Store::default()
        };
        assert_eq!((own(&before), entries(&before)), ("0.1.0", 1));
        assert_eq!(entries(&store), ENTRIES);
        let between = Store {
            git_hash: "yadkv-0.1.0".into(),
            ..Store::default()
        };
        assert_eq!((own(&between), entries(&between)), ("0.1.0", 1));
        assert_eq!(entries_of_cluster(&cluster("0.2.0", 2)), 2);
        assert_eq!(entries_of_cluster("0.1.0"), 0, "it does not know");
    }

    #[test]
    fn a_pd_is_outdated_by_its_own_release_and_not_by_its_stores() {
        assert_eq!(outdated_pd("0.1.0"), Some("0.1.0"));
        assert_eq!(outdated_pd("0.4.0/7"), Some("0.4.0"));
        for version in [
            "0.5.0/0",
            "0.5.0/2",
            "0.10.0/7",
            "1.0.0-rc.1/8",
            "",
            "v8.5.0",
            "6.1.0",
            "None",
        ] {
            assert_eq!(outdated_pd(version), None, "{version}");
        }
    }
}
