//! The settings of `yadkv etcd`.

use bytesize::ByteSize;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use yadkv_etcd_core::limits::TXN_OPERATIONS_MAX;
use yadkv_proto::limits::check_keyspace_name;
use yadkv_settings::address;
use yadkv_tls::ClientAuth;

const MEMORY_MIN: ByteSize = ByteSize::mib(1);
const UNSENT_MIN: ByteSize = ByteSize::mib(8);
const REQUEST_SIZE_MIN: ByteSize = ByteSize::kib(1);
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(10);
const TOKEN_TTL_MIN: Duration = Duration::from_secs(1);
const RETENTION_MIN: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The front's addresses, keyspace and memory. Give all fronts of a keyspace the same limits and `retention`,
    /// because the leader's apply.
    pub etcd: EtcdSection,
    /// TLS towards applications, other fronts and the cluster.
    pub tls: yadkv_tls::Settings,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct EtcdSection {
    /// The listen address for applications and other fronts. It is also advertised unless `advertise_addr` is set.
    pub addr: String,
    /// The address at which applications and other fronts reach this one, and which `MemberList` reports. Each front
    /// needs its own.
    pub advertise_addr: String,
    /// The addresses of the cluster's PD members.
    pub pd: Vec<String>,
    /// The keyspace that holds the data, which is required. It is created if it does not exist, and the stores then refuse
    /// other writers.
    pub keyspace: String,
    /// The names of the client certificates that may use this front, besides those with the etcd role. A `*` at the end of a
    /// name stands for any text. Other fronts must be in this list or in `tls.node_names`. If it is empty, etcd's users are
    /// admitted too, and every caller while the cluster does not enforce its policy.
    pub client_names: Vec<String>,
    /// The size of the index, at which puts and lease grants fail with etcd's no-space error; at least 1 MiB. A key takes
    /// about 120 bytes plus its length, and each of its retained versions 100.
    pub memory: ByteSize,
    /// The size of all retained values, at which puts and lease grants fail in the same way. `0` is no limit.
    pub storage: ByteSize,
    /// The size of the largest write request, like etcd's `--max-request-bytes`; from 1 KiB to the stores' `region.entry_size`.
    pub request_size: ByteSize,
    /// The most comparisons or operations in a branch of a transaction, like etcd's `--max-txn-ops`; from 1 to 65,536.
    pub txn_operations: usize,
    /// The memory for responses that clients have not read yet; at least 8 MiB. Beyond it, large responses wait, and
    /// the connections that do not read are closed.
    pub unsent: ByteSize,
    /// The memory for values, in addition to the index. Other values are read from the stores.
    pub cache: ByteSize,
    /// The age at which the leader compacts history by itself; at least 1 s. With `0s`, history lasts until a client
    /// compacts it, as Kubernetes does.
    #[serde(with = "humantime_serde")]
    pub retention: Duration,
    /// The time between the progress notifications of a watcher that has asked for them; at least 10 ms. `0s` means the
    /// default.
    #[serde(with = "humantime_serde")]
    pub progress_interval: Duration,
    /// The time without use after which the token of a login expires; at least 1 s. With `0s`, it lasts until the user's password changes.
    #[serde(with = "humantime_serde")]
    pub token_ttl: Duration,
}

impl Default for EtcdSection {
    fn default() -> Self {
        let core = yadkv_etcd_core::Config::new(String::new(), [0; 32]);
        Self {
            addr: "127.0.0.1:12379".into(),
            advertise_addr: String::new(),
            pd: vec!["127.0.0.1:2379".into()],
            keyspace: String::new(),
            client_names: Vec::new(),
            memory: ByteSize::b(core.index_bytes_max as u64),
            storage: ByteSize::b(0),
            request_size: ByteSize::b(core.request_bytes_max as u64),
            txn_operations: core.txn_operations_max,
            unsent: ByteSize::b(core.unsent_bytes as u64),
            cache: ByteSize::b(core.cache_bytes as u64),
            retention: Duration::ZERO,
            progress_interval: core.progress_interval,
            token_ttl: core.token_ttl.unwrap_or_default(),
        }
    }
}

/// A setting that is missing or out of range.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(String);

fn refuse(reason: impl Into<String>) -> Result<(), ConfigError> {
    Err(ConfigError(reason.into()))
}

impl Config {
    pub fn validate(&self) -> Result<(), ConfigError> {
        let etcd = &self.etcd;
        if etcd.keyspace.is_empty() {
            return refuse("no keyspace is named: add --keyspace NAME");
        }
        if let Err(reason) = check_keyspace_name(&etcd.keyspace) {
            return refuse(format!("etcd.keyspace = {:?}: {reason}", etcd.keyspace));
        }
        // Clients that name no keyspace write there.
        if etcd.keyspace == yadkv_client::DEFAULT_KEYSPACE {
            return refuse("a front needs a keyspace of its own: choose another than DEFAULT");
        }
        if etcd.pd.iter().all(|address| address.is_empty()) {
            return refuse("no PD member is named: add --pd HOST:PORT");
        }
        if let Err(invalid) = address::advertised("etcd", &etcd.advertise_addr, &etcd.addr) {
            return refuse(invalid.to_string());
        }
        if etcd.memory < MEMORY_MIN {
            return refuse(format!("etcd.memory must be at least {MEMORY_MIN}"));
        }
        if etcd.request_size < REQUEST_SIZE_MIN {
            return refuse(format!(
                "etcd.request_size must be at least {REQUEST_SIZE_MIN}"
            ));
        }
        if !(1..=TXN_OPERATIONS_MAX).contains(&etcd.txn_operations) {
            return refuse(format!(
                "etcd.txn_operations must be from 1 to {TXN_OPERATIONS_MAX}"
            ));
        }
        if etcd.unsent < UNSENT_MIN {
            return refuse(format!("etcd.unsent must be at least {UNSENT_MIN}"));
        }
        if !etcd.retention.is_zero() && etcd.retention < RETENTION_MIN {
            return refuse(format!(
                "etcd.retention must be 0s or at least {RETENTION_MIN:?}"
            ));
        }
        if !etcd.progress_interval.is_zero() && etcd.progress_interval < PROGRESS_INTERVAL_MIN {
            return refuse(format!(
                "etcd.progress_interval must be 0s or at least {PROGRESS_INTERVAL_MIN:?}"
            ));
        }
        if !etcd.token_ttl.is_zero() && etcd.token_ttl < TOKEN_TTL_MIN {
            return refuse(format!(
                "etcd.token_ttl must be 0s or at least {TOKEN_TTL_MIN:?}"
            ));
        }
        if let Some(missing) = self.tls.missing() {
            return refuse(format!(
                "{missing} is missing: TLS needs tls.ca, tls.cert and tls.key"
            ));
        }
        let is_anonymous =
            self.tls.accepts_plain_text() || self.tls.client_auth == ClientAuth::None;
        if is_anonymous && !etcd.client_names.is_empty() {
            return refuse(
                "etcd.client_names needs a certificate from every caller: set the TLS files, end tls.transition, and do not set tls.client_auth to none",
            );
        }
        if !self.tls.has_valid_interval() {
            return refuse("tls.reload_interval must be between 10 ms and 1 h");
        }
        Ok(())
    }
}

impl EtcdSection {
    pub(crate) fn for_core(&self, url: String, secret: [u8; 32]) -> yadkv_etcd_core::Config {
        let mut core = yadkv_etcd_core::Config::new(url, secret);
        core.token_ttl = Some(self.token_ttl).filter(|ttl| !ttl.is_zero());
        core.keyspace.clone_from(&self.keyspace);
        core.value_bytes_max = self.storage.as_u64();
        core.index_bytes_max = self.memory.as_u64() as usize;
        core.request_bytes_max = self.request_size.as_u64() as usize;
        core.txn_operations_max = self.txn_operations;
        core.cache_bytes = self.cache.as_u64() as usize;
        core.unsent_bytes = self.unsent.as_u64() as usize;
        // One thread stays free for the connections and the leader.
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        core.read_threads = (cores - 1).max(1);
        core.retention = Some(self.retention).filter(|age| !age.is_zero());
        if !self.progress_interval.is_zero() {
            core.progress_interval = self.progress_interval;
        }
        core
    }
}
