//! The markers by which the SDK and the stores' access control recognize each other's messages.

/// The start of every message with which a store refuses a client because of its grants, or because of
/// a keyspace's state or quota.
pub const REFUSED: &str = "access refused: ";

/// The texts by which a client tells that a write has failed for lack of space.
pub const OVER_STORAGE_QUOTA: &str = "is over its storage quota";
pub const DISK_FULL: &str = "the disk is full or store.log_size is reached";

/// The `Context.request_source` of backups and restores. Such a request of an admin ignores the state
/// and the quota of its keyspace.
pub const MAINTENANCE: &str = "yadkv-maintenance";

/// The `Context.request_source` of an etcd front's transactions. It guards against mistakes, and is no credential.
pub const ETCD_FRONT: &str = "yadkv-etcd";

/// The reason why any other write to the keyspace of etcd fronts is refused. It follows the keyspace's name.
pub const RESERVED_FOR_ETCD: &str = "is reserved for the log of etcd fronts, which any other write would corrupt: use \
    etcd's API, restore the whole keyspace, or choose another one";

/// The reason why a node's certificate cannot be revoked.
pub const NODE_REVOCATION: &str = "this is the certificate of a node, to which the policy does not apply: give the servers a \
    certificate with a new name, and then remove the old name from tls.node_names on all of them";
