//! The errors of requests, and those that stop a front.

use crate::limits::{
    AUTH_BYTES_MAX, AUTH_RECORD_BYTES_MAX, KEY_BYTES_MAX, PASSWORD_BYTES_MAX, RESPONSE_BYTES_MAX,
};
use crate::proto::frontpb::Failure;

/// A gRPC status code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Code(pub i32);

impl Code {
    pub const UNKNOWN: Self = Self(2);
    pub const INVALID_ARGUMENT: Self = Self(3);
    pub const NOT_FOUND: Self = Self(5);
    pub const PERMISSION_DENIED: Self = Self(7);
    pub const RESOURCE_EXHAUSTED: Self = Self(8);
    pub const FAILED_PRECONDITION: Self = Self(9);
    pub const OUT_OF_RANGE: Self = Self(11);
    pub const UNIMPLEMENTED: Self = Self(12);
    pub const INTERNAL: Self = Self(13);
    pub const UNAVAILABLE: Self = Self(14);
    pub const DATA_LOSS: Self = Self(15);
    pub const UNAUTHENTICATED: Self = Self(16);
}

/// The failure of a request. Clients recognize etcd's errors by their exact texts.
///
/// A write has had no effect, unless the code is [`Code::UNAVAILABLE`] or [`Code::DATA_LOSS`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("etcdserver: key is not provided")]
    EmptyKey,
    #[error("etcdserver: key not found")]
    KeyNotFound,
    #[error("etcdserver: value is provided")]
    ValueProvided,
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    #[error("etcdserver: too many operations in txn request")]
    TooManyOperations,
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    #[error("etcdserver: invalid sort option")]
    InvalidSortOption,
    #[error("etcdserver: request is too large")]
    RequestTooLarge,
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    #[error("etcdserver: too many requests")]
    TooManyRequests,
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    #[error("etcdserver: too large lease TTL")]
    LeaseTtlTooLarge,
    #[error("etcdserver: authentication is not enabled")]
    AuthNotEnabled,
    #[error("etcdserver: root user does not exist")]
    RootUserMissing,
    #[error("etcdserver: root user does not have root role")]
    RootRoleMissing,
    #[error("etcdserver: user name already exists")]
    UserExists,
    #[error("etcdserver: user name is empty")]
    UserEmpty,
    #[error("etcdserver: user name not found")]
    UserNotFound,
    #[error("etcdserver: role name already exists")]
    RoleExists,
    #[error("etcdserver: role name not found")]
    RoleNotFound,
    #[error("etcdserver: role name is empty")]
    RoleEmpty,
    #[error("etcdserver: authentication failed, invalid user ID or password")]
    AuthFailed,
    #[error("etcdserver: permission not given")]
    PermissionNotGiven,
    #[error("etcdserver: permission denied")]
    PermissionDenied,
    #[error("etcdserver: role is not granted to the user")]
    RoleNotGranted,
    #[error("etcdserver: permission is not granted to the role")]
    PermissionNotGranted,
    #[error("etcdserver: invalid auth token")]
    InvalidToken,
    #[error("etcdserver: invalid auth management")]
    InvalidAuthManagement,
    #[error("auth: authentication failed, password was given for no password user")]
    NoPasswordUser,
    #[error("etcdserver: no leader")]
    NoLeader,
    #[error("etcdserver: server stopped")]
    Stopped,
    #[error("etcdserver: request timed out")]
    Timeout,
    #[error("etcdserver: request timed out, possibly due to previous leader failure")]
    LeaderFailed,
    #[error("mutex: session is expired")]
    SessionExpired,
    #[error("election: not leader")]
    NotElected,
    #[error("election: no leader")]
    NobodyElected,
    #[error("\"leader\" field must be provided")]
    MissingLeaderKey,

    #[error("yadkv: the key has {0} bytes, and at most {KEY_BYTES_MAX} are allowed")]
    KeyTooLong(usize),
    #[error(
        "yadkv: the request needs more than {} MiB of keys and values: set a limit, or use a smaller range",
        RESPONSE_BYTES_MAX >> 20
    )]
    ResponseTooLarge,
    #[error("yadkv: the transaction visits too many keys: use fewer or smaller ranges")]
    TooManyVisits,
    #[error("yadkv: a password has at most {PASSWORD_BYTES_MAX} bytes")]
    PasswordTooLong,
    #[error(
        "yadkv: a user or role has at most {} KiB, and all together {} MiB: delete some, or grant prefixes instead of keys",
        AUTH_RECORD_BYTES_MAX >> 10,
        AUTH_BYTES_MAX >> 20
    )]
    AuthTooLarge,
    #[error("yadkv: the leader does not know this call: finish upgrading the fronts")]
    UnknownCommand,
    #[error("{0}")]
    Unimplemented(&'static str),
    /// The stores or the leader have failed or refused a request.
    #[error("yadkv: {0}")]
    Stores(String),
    #[error("yadkv: the log is corrupt: {0}. Restore the keyspace from a backup")]
    Corrupt(String),
    /// An error that was reported elsewhere, such as by the leader.
    #[error("{message}")]
    Relayed { code: Code, message: String },
}

impl Error {
    pub fn relayed(code: Code, message: impl Into<String>) -> Self {
        let message = message.into();
        Self::Relayed { code, message }
    }

    pub fn code(&self) -> Code {
        match self {
            Self::EmptyKey
            | Self::KeyNotFound
            | Self::ValueProvided
            | Self::LeaseProvided
            | Self::TooManyOperations
            | Self::DuplicateKey
            | Self::InvalidSortOption
            | Self::RequestTooLarge
            | Self::UserEmpty
            | Self::RoleEmpty
            | Self::AuthFailed
            | Self::PermissionNotGiven
            | Self::InvalidAuthManagement
            | Self::PasswordTooLong
            | Self::KeyTooLong(_) => Code::INVALID_ARGUMENT,
            Self::Compacted | Self::FutureRevision | Self::LeaseTtlTooLarge => Code::OUT_OF_RANGE,
            Self::NoSpace
            | Self::TooManyRequests
            | Self::ResponseTooLarge
            | Self::AuthTooLarge
            | Self::TooManyVisits => Code::RESOURCE_EXHAUSTED,
            Self::LeaseNotFound => Code::NOT_FOUND,
            Self::LeaseExists
            | Self::AuthNotEnabled
            | Self::RootUserMissing
            | Self::RootRoleMissing
            | Self::UserExists
            | Self::UserNotFound
            | Self::RoleExists
            | Self::RoleNotFound
            | Self::RoleNotGranted
            | Self::PermissionNotGranted => Code::FAILED_PRECONDITION,
            Self::PermissionDenied => Code::PERMISSION_DENIED,
            Self::InvalidToken => Code::UNAUTHENTICATED,
            Self::NoLeader
            | Self::Stopped
            | Self::Timeout
            | Self::LeaderFailed
            | Self::Stores(_) => Code::UNAVAILABLE,
            Self::SessionExpired
            | Self::NotElected
            | Self::NobodyElected
            | Self::NoPasswordUser
            | Self::MissingLeaderKey => Code::UNKNOWN,
            Self::UnknownCommand | Self::Unimplemented(_) => Code::UNIMPLEMENTED,
            Self::Corrupt(_) => Code::DATA_LOSS,
            Self::Relayed { code, .. } => *code,
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self {
            code: error.code().0,
            message: error.to_string(),
        }
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        Self::relayed(Code(failure.code), failure.message)
    }
}

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A reason for which a front must not serve. Trying again does not help.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fatal {
    #[error(
        "the keyspace holds other data, such as the key \"{0}\": give the front a new keyspace, or delete that key if it was written by mistake"
    )]
    OtherData(String),
    #[error(
        "the key \"{0}\" was written while the keyspace was being reserved for etcd fronts, and it stays reserved: delete \
         the keys that were written by mistake, or export them and delete the keyspace"
    )]
    OtherDataSinceMark(String),
    #[error("the log has format {0}, which a later release wrote: upgrade this front")]
    NewerFormat(u32),
    #[error("the log is corrupt: {0}. Restore the keyspace from a backup")]
    Corrupt(String),
    #[error(
        "the keyspace was restored or has lost writes, and would use revisions again: stop its fronts, run `yadkv etcd advance` on it, and start them again"
    )]
    RolledBack,
    #[error(
        "the keyspace has lost its whole log: restore it from a backup. To start without keys and users, delete the keyspace and create it again"
    )]
    Lost,
    #[error(
        "an import is writing to the keyspace, or was interrupted: run `yadkv etcd import` until it succeeds, and then start the fronts"
    )]
    Importing,
    #[error(
        "this front has been cut off for too long to tell whether the log was restored: restart it"
    )]
    TooFarBehind,
    #[error("the keyspace has been deleted: stop its fronts, or create or restore it again")]
    Deleted,
    #[error("{0}")]
    Refused(String),
}
