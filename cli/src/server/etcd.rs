//! `yadkv etcd`: runs one front, which serves etcd's API from a keyspace.

use super::shutdown;
use crate::connection::args::pd_from_environment;
use crate::connection::{Endpoints, check_schemes, new_keyspace};
use crate::error::{CliResult, Context};
use crate::output::print_line;
use crate::settings;
use crate::tls::{self, InsecureArg, TlsArgs};
use anyhow::bail;
use clap::Args;
use std::path::PathBuf;
use yadkv_client::{Client, Error, TlsFiles};
use yadkv_etcd::Server;
use yadkv_etcd::config::Config;
use yadkv_proto::backoff::Backoff;

/// The attempts to create the keyspace. They fail until the stores have joined.
const CREATIONS_MAX: u32 = 30;

/// Flags of `yadkv etcd`.
#[derive(Args, Debug)]
pub(crate) struct EtcdArgs {
    /// Set the addresses of the cluster's PD members, separated by commas.
    #[arg(long, global = true)]
    pd: Option<String>,
    /// Keep the data in this keyspace, which is created if it does not exist.
    #[arg(long, global = true)]
    keyspace: Option<String>,
    /// Listen on this host:port; port 0 picks a free port.
    #[arg(long)]
    addr: Option<String>,
    /// Tell applications and other fronts this host:port instead of --addr.
    #[arg(long)]
    advertise_addr: Option<String>,
    /// Read settings from this TOML file; see --print-default-config.
    #[arg(long, global = true)]
    config: Option<PathBuf>,
    #[command(flatten)]
    tls: TlsArgs,
    #[command(flatten)]
    insecure: InsecureArg,
    /// Override a setting, for example etcd.retention=1h; can be repeated, and the last value wins.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Print all settings with their defaults and exit.
    #[arg(long)]
    print_default_config: bool,
    /// Stop when standard input closes, so that a playground's children exit with it.
    #[arg(long, hide = true)]
    stop_with_stdin: bool,
}

pub(crate) async fn run(args: EtcdArgs) -> CliResult {
    if args.print_default_config {
        let settings = toml::to_string_pretty(&Config::default()).context("default settings")?;
        return print_line(settings.trim_end());
    }
    let config = config(&args)?;
    check_schemes(
        &config.etcd.pd.join(","),
        config.tls.dials_tls(),
        "--tls-ca",
    )?;
    let subject = format!("etcd front of keyspace {}", config.etcd.keyspace);
    let signals = shutdown(args.stop_with_stdin)?;
    let server = Server::bind(config.clone()).await.context(&subject)?;
    let serving = async {
        let connecting = signals.leave.run_until_cancelled(connect(&server, &config));
        let Some(client) = connecting.await else {
            return Ok(());
        };
        let serving = server.serve(client.context(&subject)?, signals.leave.clone());
        serving.await.context(&subject)
    };
    // The cluster is stopping too, so there is nobody to hand over to.
    let ended = signals.stop.run_until_cancelled(serving).await;
    ended.unwrap_or(Ok(()))
}

/// Waits for the cluster, and creates the keyspace if it has never existed.
async fn connect(server: &Server, config: &Config) -> CliResult<Client> {
    let mut backoff = Backoff::LONG;
    let mut creations = 0;
    let mut last_failure: Option<anyhow::Error> = None;
    loop {
        match server.connect().await {
            Ok(client) => return Ok(client),
            Err(Error::UnknownKeyspace(name)) => {
                // A failure counts only now, because it may have meant that another front was faster.
                if let Some(failure) = last_failure.take() {
                    if creations >= CREATIONS_MAX {
                        bail!(
                            "cannot create it: {failure}. An admin can run `yadkv ctl keyspace create {name}`"
                        );
                    }
                    tracing::warn!(%failure, "cannot create the keyspace yet");
                    tokio::time::sleep(backoff.delay(fastrand::u64(..))).await;
                    continue;
                }
                creations += 1;
                // A supervisor restarts the fronts of a deleted keyspace, which must not come back empty and open.
                match was_deleted(config, &name).await {
                    Ok(false) => {
                        last_failure = new_keyspace::create(&endpoints(config)?, &name).await.err();
                    }
                    Ok(true) => {
                        bail!(
                            "it has been deleted: restore it, or run `yadkv ctl keyspace create {name}` to start without keys and users"
                        );
                    }
                    Err(failure) => {
                        last_failure = Some(failure);
                    }
                }
            }
            Err(error @ Error::Unavailable { .. }) => {
                tracing::warn!(%error, pd = config.etcd.pd.join(","), "waiting for PD");
                tokio::time::sleep(backoff.delay(fastrand::u64(..))).await;
            }
            Err(error) => bail!("{error}"),
        }
    }
}

async fn was_deleted(config: &Config, name: &str) -> CliResult<bool> {
    let found = endpoints(config)?.metadata().await?;
    let deleted = found.metadata.unwrap_or_default().deleted;
    Ok(deleted.iter().any(|keyspace| keyspace.name == name))
}

pub(crate) fn endpoints(config: &Config) -> CliResult<Endpoints> {
    let tls = &config.tls;
    let files = tls.dials_tls().then(|| TlsFiles {
        ca: tls.ca.clone(),
        identity: (!tls.cert.as_os_str().is_empty()).then(|| (tls.cert.clone(), tls.key.clone())),
    });
    Endpoints::new(&config.etcd.pd.join(","), files)
}

/// Returns the settings for `import` and `advance`. Without a front's file, they find the cluster as other commands do.
pub(crate) fn config_of_command(mut args: EtcdArgs) -> CliResult<Config> {
    if args.config.is_some() {
        return config(&args);
    }
    args.pd = args.pd.or_else(pd_from_environment);
    let files = std::mem::take(&mut args.tls).files()?;
    let mut config = config(&args)?;
    config.tls = tls::settings(files.as_ref());
    Ok(config)
}

/// Loads and validates the settings.
fn config(args: &EtcdArgs) -> CliResult<Config> {
    let table = settings::table(args.config.as_deref(), &args.set)?;
    let mut config: Config = table.try_into().context("settings")?;
    let etcd = &mut config.etcd;
    if let Some(pd) = &args.pd {
        etcd.pd = pd.split(',').map(|one| one.trim().to_owned()).collect();
    }
    if let Some(keyspace) = &args.keyspace {
        etcd.keyspace.clone_from(keyspace);
    }
    if let Some(addr) = &args.addr {
        etcd.addr.clone_from(addr);
    }
    if let Some(advertise_addr) = &args.advertise_addr {
        etcd.advertise_addr.clone_from(advertise_addr);
    }
    args.tls.set(&mut config.tls);
    args.insecure.set(&mut config.tls)?;
    config.validate().context("settings")?;
    Ok(config)
}
