//! The limits that clients can reach. `docs/reference/limits.md` lists them.

use std::time::Duration;

/// The longest key that a put accepts. A row's key has 45 more bytes, and the stores allow 8 KiB.
pub const KEY_BYTES_MAX: usize = 8000;

/// The largest write request by default, as in etcd.
pub const REQUEST_BYTES_DEFAULT: usize = 3 << 19;

/// The size of a fragment of a watch response, as in etcd by default. A larger event gets a fragment of its own.
pub const FRAGMENT_BYTES_MAX: usize = REQUEST_BYTES_DEFAULT;

/// The largest response. A request for more is refused, and changes nothing.
pub const RESPONSE_BYTES_MAX: usize = 1 << 30;

/// The uncached values that a front loads for large responses at once. Further ones wait.
pub const LOADING_BYTES_MAX: usize = RESPONSE_BYTES_MAX;

/// The most comparisons or operations in a branch by default, as in etcd, and the highest setting. A nested transaction
/// has what its parents leave.
pub const TXN_OPERATIONS_DEFAULT: usize = 128;
pub const TXN_OPERATIONS_MAX: usize = 65_536;

/// The largest snapshot, which is the largest database that etcd supports.
pub const SNAPSHOT_BYTES_MAX: u64 = 8 << 30;

/// The deepest nesting of transactions. A forwarded one must stay within the protobuf decoder's limit of 100 messages.
pub const TXN_DEPTH_MAX: usize = 32;

/// A transaction holds the index while it is evaluated. It is refused if it visits more keys than this, and than twice
/// the number of all keys.
pub const TXN_VISITS_MAX: usize = 1 << 20;

/// The shortest TTL in seconds. A shorter one is raised, because a takeover takes about as long.
pub const LEASE_TTL_MIN: i64 = 2;

/// The longest TTL in seconds, as in etcd.
pub const LEASE_TTL_MAX: i64 = 9_000_000_000;

/// The most leases. Further grants get etcd's no-space error.
pub const LEASES_MAX: usize = 1_000_000;

/// The memory for one front's watchers, at about 500 bytes each plus their keys. Further ones are refused.
pub const WATCHERS_BYTES_MAX: usize = 256 << 20;

/// The requests that wait for the leader on one front. Further ones get etcd's error for too many requests.
pub const QUEUED_REQUESTS_MAX: usize = 32_768;

/// The size of the requests that wait for the leader on one front. Further ones get the same error.
pub const QUEUED_BYTES_MAX: usize = 256 << 20;

/// The size of one user or role, and of all together. Further additions are refused.
pub const AUTH_RECORD_BYTES_MAX: usize = 256 << 10;
pub const AUTH_BYTES_MAX: usize = 16 << 20;

/// The extensions of tokens that the log keeps. A token in constant use has up to 18. Beyond it, tokens expire in use.
pub const TOKEN_USES_MAX: usize = 1_000_000;

/// The longest password.
pub const PASSWORD_BYTES_MAX: usize = 1024;

/// The most fronts that `MemberList` shows. Further fronts work, but are left out.
pub const MEMBERS_MAX: usize = 64;

/// The longest wait for a leader, a commit or a barrier, which is etcd's default.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);
