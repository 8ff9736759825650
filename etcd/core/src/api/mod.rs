//! etcd's calls. Each takes and returns the messages of its gRPC method.

mod cluster;
mod election;
mod front;
mod lease;
mod lock;
mod page_counts;
mod range;
mod waiting_line;
mod watch;
mod write;

pub use cluster::{Health, VERSION};
pub use front::Front;
