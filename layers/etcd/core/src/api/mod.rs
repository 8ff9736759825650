//! etcd's calls. Each takes and returns the messages of its gRPC method.

mod auth;
mod cluster;
mod election;
mod events;
mod front;
mod large_revisions;
mod lease;
mod lock;
mod page_counts;
mod range;
mod snapshot;
mod statistics;
mod waiting_line;
mod watch;
mod write;

pub use auth::{Credentials, Passwords};
pub use cluster::{Health, VERSION};
pub use front::Front;
pub use lease::Renewal;
pub use statistics::Statistics;
pub use watch::WatchMessage;
