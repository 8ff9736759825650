//! The choices of one front.

use crate::limits::{REQUEST_BYTES_DEFAULT, TXN_OPERATIONS_DEFAULT};
use std::time::Duration;

#[derive(Clone)]
pub struct Config {
    /// The URL at which clients and the other fronts reach this one. It also identifies the member.
    pub url: String,
    /// The name of the client's keyspace.
    pub keyspace: String,
    /// The size of all retained values above which the leader refuses puts and grants, or zero for no limit.
    pub value_bytes_max: u64,
    /// The size of the index above which the leader refuses puts and grants.
    pub index_bytes_max: usize,
    /// The size of the largest write request.
    pub request_bytes_max: usize,
    /// The most comparisons or operations in a branch of a transaction.
    pub txn_operations_max: usize,
    /// The size of the cache of values.
    pub cache_bytes: usize,
    /// The size of the responses that clients have not read, at which further large ones wait.
    pub unsent_bytes: usize,
    /// The number of threads that long reads may occupy.
    pub read_threads: usize,
    /// The time between the periodic progress notifications of a watcher without events.
    pub progress_interval: Duration,
    /// The age at which the leader compacts history by itself, if any.
    pub retention: Option<Duration>,
    /// The time for which a token lasts without use, if it is limited.
    pub token_ttl: Option<Duration>,
    /// Random bytes, which become the log's secret if this front creates the log.
    pub secret: [u8; 32],
    /// The rows that the cleaner deletes in one transaction.
    pub cleaned_rows_max: usize,
}

impl Config {
    /// Returns the defaults.
    pub fn new(url: String, secret: [u8; 32]) -> Self {
        Self {
            url,
            keyspace: yadkv_client::DEFAULT_KEYSPACE.into(),
            value_bytes_max: 0,
            index_bytes_max: 2 << 30,
            request_bytes_max: REQUEST_BYTES_DEFAULT,
            txn_operations_max: TXN_OPERATIONS_DEFAULT,
            cache_bytes: 256 << 20,
            unsent_bytes: 2 << 30,
            read_threads: 1,
            // A watcher resumes from its last notification. That must be newer than Kubernetes' compactions, which follow
            // five minutes behind.
            progress_interval: Duration::from_secs(5),
            retention: None,
            token_ttl: Some(Duration::from_secs(24 * 3600)),
            secret,
            cleaned_rows_max: 1000,
        }
    }

    /// Returns the size of the largest message to decode. As in etcd, the margin lets a slightly larger write get a
    /// specific error.
    pub fn message_bytes_max(&self) -> usize {
        self.request_bytes_max + (512 << 10)
    }
}
