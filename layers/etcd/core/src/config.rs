//! The choices of one front.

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
    /// The lifetime of the tokens that this front issues, if it is limited.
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
            cache_bytes: 256 << 20,
            unsent_bytes: 2 << 30,
            read_threads: 1,
            progress_interval: Duration::from_secs(600),
            retention: None,
            token_ttl: Some(Duration::from_secs(24 * 3600)),
            secret,
            cleaned_rows_max: 1000,
        }
    }
}
