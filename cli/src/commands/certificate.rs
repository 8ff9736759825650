//! `yadkv certificate`: a small certificate authority in a directory, for clusters that have no other.
//!
//! The CA is `ca.pem` with `ca-key.pem`, and each certificate is `NAME.pem` with `NAME-key.pem`. No file is
//! ever overwritten.

use crate::error::{CliResult, Context};
use crate::output::notice;
use crate::table::Output;
use anyhow::bail;
use clap::{Args, Subcommand};
use serde_json::json;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use yadkv_tls::authority::{Authority, Pair};

/// The longest common name that X.509 allows.
const NAME_BYTES_MAX: usize = 64;
const LIFETIME_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

#[derive(Args, Debug)]
pub(crate) struct CertificateArgs {
    /// Keep the CA and the new files in this directory.
    #[arg(long, value_name = "DIR", default_value = ".", global = true)]
    dir: PathBuf,
    /// Print one JSON object.
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: CertificateCommand,
}

#[derive(Debug, Subcommand)]
enum CertificateCommand {
    /// Create a CA as ca.pem and ca-key.pem.
    Authority {
        /// Set the time until it expires.
        #[arg(long, value_name = "DURATION", default_value = "10years", value_parser = parse_lifetime)]
        ttl: Duration,
    },
    /// Issue a certificate as NAME.pem and NAME-key.pem.
    Issue {
        /// Specify the principal, which grants and tls.node_names refer to.
        name: String,
        /// Make it a server's certificate for these host names and IP addresses, separated by commas.
        #[arg(long, value_name = "HOSTS", value_delimiter = ',')]
        hosts: Vec<String>,
        /// Set the time until it expires.
        #[arg(long, value_name = "DURATION", default_value = "1year", value_parser = parse_lifetime)]
        ttl: Duration,
    },
}

fn parse_lifetime(text: &str) -> Result<Duration, String> {
    match humantime::parse_duration(text).map_err(|error| error.to_string())? {
        lifetime if lifetime.is_zero() || lifetime > LIFETIME_MAX => {
            Err("use a time between 1s and 99years".into())
        }
        lifetime => Ok(lifetime),
    }
}

pub(crate) fn run(CertificateArgs { dir, json, command }: CertificateArgs) -> CliResult {
    let (name, pair) = match command {
        CertificateCommand::Authority { ttl } => (
            "ca".to_owned(),
            Authority::new("yadkv CA", ttl).context("CA")?.pair(),
        ),
        CertificateCommand::Issue { name, hosts, ttl } => {
            let pair = issue(&dir, &name, &hosts, ttl)?;
            (name, pair)
        }
    };
    let (cert, key) = files(&dir, &name);
    if let Some(known) = [&cert, &key].into_iter().find(|file| file.exists()) {
        bail!(
            "{} exists: move it away first, or use another --dir",
            known.display()
        );
    }
    fs::create_dir_all(&dir)
        .and_then(|()| pair.write(&cert, &key))
        .context(dir.display())?;
    let fingerprint = yadkv_tls::identity_in(&cert)
        .context("certificate")?
        .fingerprint;
    let (cert, key) = (cert.display().to_string(), key.display().to_string());
    let line = format!("wrote {cert} and {key}, with the fingerprint {fingerprint}");
    Output::both(
        vec![json!({ "name": name, "cert": cert, "key": key, "fingerprint": *fingerprint })],
        vec![line],
    )
    .print(json)
}

fn files(dir: &Path, name: &str) -> (PathBuf, PathBuf) {
    (
        dir.join(format!("{name}.pem")),
        dir.join(format!("{name}-key.pem")),
    )
}

fn issue(dir: &Path, name: &str, hosts: &[String], ttl: Duration) -> CliResult<Pair> {
    let is_allowed = |letter: char| letter.is_alphanumeric() || "-_.@".contains(letter);
    if name.len() > NAME_BYTES_MAX
        || !name.starts_with(char::is_alphanumeric)
        || !name.chars().all(is_allowed)
    {
        bail!(
            "a name has at most {NAME_BYTES_MAX} bytes of letters, digits and \"-_.@\", and begins with a letter or digit"
        );
    }
    let hosts = Vec::from_iter(hosts.iter().map(|host| host.trim()));
    let is_host = |host: &str| {
        host.parse::<std::net::IpAddr>().is_ok()
            || !(host.is_empty() || host.contains([':', '/', ' ']))
    };
    if let Some(host) = hosts.iter().find(|host| !is_host(host)) {
        bail!("{host:?} is not a host name or an IP address: leave out the scheme and the port");
    }
    let (cert, key) = files(dir, "ca");
    let authority = Authority::load(&cert, &key)
        .context("cannot load the CA, which `yadkv certificate authority` creates")?;
    if authority.expires() < SystemTime::now() + ttl {
        let date = humantime::format_rfc3339_seconds(authority.expires());
        notice!("yadkv: the CA expires on {date}, and this certificate is of no use after that");
    }
    authority.issue(name, &hosts, ttl).context(name)
}
