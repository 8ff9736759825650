//! Version reporting and the feature gates of rolling upgrades.
//!
//! A store registers with a TiKV version, by which clients choose features, and carries its yadkv
//! version in the `git_hash` field.

use crate::metapb::Store;

/// The TiKV version that stores report. client-java refuses API V2 below 6.1.0, and uses an older
/// lock resolver below 4.0.0.
pub const TIKV: &str = "6.1.0";

/// The feature level of the Raft entries that this release's stores can apply. PD distributes the
/// cluster's minimum, and no store proposes an entry above it.
///
/// | level | adds |
/// |---|---|
/// | 1 | the entries of the first release |
/// | 2 | transactions |
/// | 3 | fences and ingestion |
/// | 4 | stamps and the history of raw keys |
/// | 5 | no entry, but the store enforces the access policy |
/// | 6 | no entry, but the store knows the policy's `new_principals` and the restore points of jobs |
/// | 7 | no entry, but the store's watch service accepts cursors with a range |
pub const ENTRIES: u32 = 7;

/// The feature level of the commands that this release's PD can apply, which members exchange.
///
/// | level | adds |
/// |---|---|
/// | 0 | the commands of the first release |
/// | 1 | the owner of the API V1 key space |
/// | 2 | the automatic GC safe point, and GC barriers |
/// | 3 | keyspaces other than `DEFAULT` |
/// | 4 | protection of manual splits from merging |
/// | 5 | shared settings and placement rules |
/// | 6 | PD membership changes |
/// | 7 | jobs and backup schedules |
/// | 8 | stores that move to another store's address |
/// | 9 | the access policy, and the deletion of keyspaces |
/// | 10 | the tuning of stores and schedulers |
/// | 11 | the limits on each tenant's jobs and barriers, the policy's `new_principals`, and the restore points of jobs |
pub const COMMANDS: u32 = 11;

/// Formats the cluster version that PD sends to stores: its own release and the minimum entry
/// level, which is 0 while any server's level is unknown.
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
}
