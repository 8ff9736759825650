//! Client commands, which connect to a running cluster, print a result and exit.

pub(crate) mod backup;
pub mod bench;
pub(crate) mod certificate;
pub(crate) mod ctl;
mod empty_source;
pub(crate) mod etcd;
mod isolation;
mod job;
pub(crate) mod migrate;
pub(crate) mod offline;
mod open_ends;
mod range;
pub(crate) mod raw;
mod transfer;
pub(crate) mod txn;
pub(crate) mod verify;
mod watch;

use clap::{Args, ValueEnum};
use yadkv_client::{Api, DEFAULT_KEYSPACE};

use crate::error::CliResult;
use anyhow::anyhow;

/// The values of `--api`. All commands share one default, so that `region split m` and `raw put m`
/// mean the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ApiVersion {
    /// Use API V1, whose unprefixed keys are shared with all other V1 clients.
    V1,
    /// Use API V2, by default with keyspace DEFAULT.
    V2,
}

/// Flags that select the API version and keyspace.
#[derive(Args, Clone, Debug)]
pub(crate) struct KeyspaceArgs {
    /// Select the API version. Each version has its own keys.
    #[arg(long, value_enum, default_value = "v2", global = true)]
    api: ApiVersion,
    /// Use this API V2 keyspace instead of DEFAULT; `ctl keyspace` lists them.
    #[arg(long, value_name = "NAME", global = true)]
    keyspace: Option<String>,
}

impl KeyspaceArgs {
    /// Converts the flags to the SDK's option.
    pub(crate) fn api(&self) -> CliResult<Api> {
        match (self.api, &self.keyspace) {
            (ApiVersion::V1, None) => Ok(Api::V1),
            (ApiVersion::V1, Some(_)) => Err(anyhow!(
                "API V1 has no keyspaces: omit either --keyspace or --api v1"
            )),
            (ApiVersion::V2, None) => Ok(Api::default()),
            (ApiVersion::V2, Some(name)) => Ok(Api::V2 {
                keyspace: name.clone(),
            }),
        }
    }

    /// Returns the name that identifies the key space in import and export checkpoints.
    pub(crate) fn name(&self) -> String {
        let keyspace = self.keyspace.as_ref();
        let keyspace = keyspace.filter(|name| *name != DEFAULT_KEYSPACE);
        let keyspace = keyspace.map(|name| format!(", keyspace {name}"));
        format!("API {:?}{}", self.api, keyspace.unwrap_or_default())
    }
}
