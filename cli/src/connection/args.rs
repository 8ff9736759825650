//! The flags with which a client command finds its cluster.

use super::Endpoints;
use crate::error::CliResult;
use crate::tls::TlsArgs;
use clap::Args;

const DEFAULT_PD: &str = "127.0.0.1:2379";

#[derive(Args, Debug)]
pub(crate) struct ClusterArgs {
    /// Connect to these PD addresses, separated by commas. The default is $YADKV_PD, or else 127.0.0.1:2379.
    #[arg(long, global = true)]
    pd: Option<String>,
    #[command(flatten)]
    tls: TlsArgs,
}

pub(crate) fn pd_from_environment() -> Option<String> {
    let list = std::env::var("YADKV_PD").ok();
    list.filter(|list| !list.trim().is_empty())
}

impl ClusterArgs {
    pub(crate) fn endpoints(&self) -> CliResult<Endpoints> {
        let addresses = self.pd.clone().or_else(pd_from_environment);
        Endpoints::new(
            addresses.as_deref().unwrap_or(DEFAULT_PD),
            self.tls.files()?,
        )
    }

    /// Returns the endpoints for a command that may use PD's HTTP API.
    pub(crate) async fn checked_endpoints(&self) -> CliResult<Endpoints> {
        let endpoints = self.endpoints()?;
        endpoints.check_one_cluster().await?;
        Ok(endpoints)
    }
}
