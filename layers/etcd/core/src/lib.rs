//! The core of a **front**, which serves etcd's v3 API from one keyspace.
//!
//! One front, the leader, orders all writes and appends them in batches to a log of transactional rows. Every front keeps
//! an index of that log in memory, and reads values from the stores. `docs/internals/etcd.md` explains the protocol.
//!
//! A folder uses only those below it:
//!
//! | folder | contents |
//! |---|---|
//! | `api` | [`Front`], with one method for each of etcd's calls, and the watch streams. |
//! | [`offline`] | The commands that import an etcd, and that advance a restored log. |
//! | `node` | The tasks of a front: loading, following, leading, barriers and cleaning. |
//! | `snapshot` | The format of etcd's database file. |
//! | `wake` | The table that tells each watch stream which of its watchers have events. |
//! | `state` | The index at the last applied batch, and the cache of values. |
//! | `kv` | The semantics of ranges and transactions. |
//! | `auth` | Users, roles, permissions and tokens. |
//! | `index` | The versions, history and leases that rows produce. |
//! | `log` | The format of rows, and their transactions. |
//!
//! Time, randomness, tasks and the network come from the SDK's runtime and from [`Peers`], so the same code runs in the
//! simulation.

mod api;
mod auth;
mod config;
mod error;
mod ids;
mod index;
mod kv;
pub mod limits;
mod log;
mod node;
pub mod offline;
pub mod proto;
mod snapshot;
mod state;
mod tasks;
mod wake;

pub use api::{Credentials, Front, Health, Passwords, Renewal, Statistics, VERSION, WatchMessage};
pub use config::Config;
pub use error::{Code, Error, Fatal, Result};
pub use node::{Peers, Requester};
