//! The markers by which the SDK and the stores' access control recognize each other's messages.

/// The start of every message with which a store refuses a client because of its grants, or because of
/// a keyspace's state or quota.
pub const REFUSED: &str = "access refused: ";

/// The `Context.request_source` of backups and restores. Such a request of an admin ignores the state
/// and the quota of its keyspace.
pub const MAINTENANCE: &str = "yadkv-maintenance";
