//! etcd's users, roles and range permissions.
//!
//! 1. The front that gets a call turns its [token](token) or certificate into an [`Identity`].
//! 2. The [`Policy`] gives that identity its [`Rights`], at the moment at which the call takes effect. For a read that is
//!    under the same lock as the read, and for a write it is during the leader's evaluation.
//!
//! A forwarded command carries its identity. The leader believes it because the follower proves that it knows the log's
//! secret, which only those who may read the keyspace do.

mod change;
mod coverage;
mod policy;
mod rights;
#[cfg(test)]
mod tests;
pub(crate) mod token;
mod uses;

pub(crate) use change::records;
pub(crate) use policy::{Policy, ROOT};
pub(crate) use rights::{Access, Rights};

use crate::log::FORMAT;
use crate::proto::frontpb::{Identity, identity};

impl Identity {
    /// Returns the identity of a front's own commands, which may do everything.
    pub(crate) fn of_front() -> Self {
        Self {
            kind: Some(identity::Kind::Front(true)),
            must_be_user: false,
            format: FORMAT,
        }
    }
}
