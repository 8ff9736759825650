//! `yadkv etcd import` and `yadkv etcd advance`, which prepare a keyspace for its fronts.

use crate::connection::http::{QUOTAS, fetch_with_status};
use crate::connection::{Endpoints, new_keyspace};
use crate::error::{CliResult, Context};
use crate::output::notice;
use crate::table::{Output, bytes};
use anyhow::{anyhow, bail};
use clap::{Args, Subcommand};
use hyper::StatusCode;
use indicatif::{ProgressBar, ProgressStyle};
use parking_lot::Mutex;
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;
use yadkv_admin_api::Verbatim;
use yadkv_admin_api::keyspace::{Quota, Quotas};
use yadkv_client::grpc::GrpcRuntime;
use yadkv_client::{Api, Client};
use yadkv_etcd::source::GrpcSource;
use yadkv_etcd::{Argon2Passwords, random_secret};
use yadkv_etcd_core::offline::{
    self, CommandError, ImportOptions, Imported, Needs, Phase, Progress, SourceLogin,
};
use yadkv_etcd_core::proto::etcdserverpb::AuthenticateRequest;
use yadkv_etcd_core::{Code, Error, Passwords};
use yadkv_tls::{Settings, Tls};

const PASSWORD_VARIABLE: &str = "YADKV_ETCD_PASSWORD";
const QUOTAS_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Subcommand)]
pub(crate) enum EtcdCommand {
    /// Copy a running etcd into a new keyspace and follow it, or with --final compare both sides and end.
    Import(ImportArgs),
    /// Move a restored or recovered keyspace past every revision that its clients have seen. Stop its fronts first.
    Advance {
        /// Print the result as JSON.
        #[arg(long)]
        json: bool,
    },
}

#[derive(Args, Debug)]
pub(crate) struct ImportArgs {
    /// Read from these members of etcd, whose client URLs are separated by commas.
    #[arg(long, value_name = "URLS")]
    from: String,
    /// Use TLS towards etcd, and trust the CA certificates in this PEM file.
    #[arg(long, value_name = "FILE")]
    from_tls_ca: Option<PathBuf>,
    /// Present the certificate in this PEM file to etcd.
    #[arg(long, value_name = "FILE", requires_all = ["from_tls_ca", "from_tls_key"])]
    from_tls_cert: Option<PathBuf>,
    /// Read that certificate's private key from this PEM file.
    #[arg(long, value_name = "FILE", requires = "from_tls_cert")]
    from_tls_key: Option<PathBuf>,
    /// Log in to etcd as this user, who must have the role root, with the password in $YADKV_ETCD_PASSWORD.
    #[arg(long, value_name = "NAME")]
    from_user: Option<String>,
    /// End once both sides are equal, and open the keyspace to fronts. Stop etcd's applications first.
    #[arg(long = "final")]
    is_final: bool,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
}

/// The keyspace on which a command works.
pub(crate) struct Keyspace {
    pub(crate) pd: Endpoints,
    pub(crate) name: String,
}

impl Keyspace {
    async fn connect(&self) -> CliResult<Client> {
        let keyspace = self.name.clone();
        self.pd.connect(Api::V2 { keyspace }).await
    }

    /// Creates the keyspace if it does not exist. Returns its storage quota, if it has one.
    async fn prepare(&self) -> CliResult<Option<u64>> {
        let found = self.pd.metadata().await?;
        let keyspaces = found.metadata.unwrap_or_default().keyspaces;
        let Some(keyspace) = keyspaces.iter().find(|one| one.name == self.name) else {
            new_keyspace::create(&self.pd, &self.name).await?;
            return Ok(None);
        };
        if let Some(quota) = found.quotas.iter().find(|one| one.keyspace == keyspace.id) {
            return Ok(Some(quota.storage_bytes).filter(|limit| *limit != 0));
        }
        // The metadata has no quotas for an admin.
        let quotas = self.listed_quotas().await?;
        let is_own = |quota: &&Verbatim<Quota>| quota.keyspace.as_ref() == Some(&self.name);
        Ok(quotas.iter().find(is_own).and_then(|quota| quota.storage))
    }

    /// Returns none to a tenant, who may not list them.
    async fn listed_quotas(&self) -> CliResult<Vec<Verbatim<Quota>>> {
        let mut failures = Vec::new();
        for member in self.pd.list() {
            match fetch_with_status(&self.pd.at(member), QUOTAS, QUOTAS_TIMEOUT).await {
                Ok((StatusCode::OK, body)) => {
                    let listed: Quotas = serde_json::from_slice(&body).context("quotas")?;
                    return Ok(listed.quotas);
                }
                Ok((StatusCode::FORBIDDEN, _)) => return Ok(Vec::new()),
                Ok((_, body)) => failures.push(String::from_utf8_lossy(&body).into_owned()),
                Err(error) => failures.push(error.to_string()),
            }
        }
        let failure = failures.join("; ");
        Err(anyhow!(
            "cannot read the quotas: {failure}. Check PD, and run the import again"
        ))
    }

    fn failure(&self, error: CommandError) -> anyhow::Error {
        let CommandError::Source(cause) = &error else {
            return anyhow!("keyspace {}: {error}", self.name);
        };
        let is_anonymous = cause.to_string() == Error::UserEmpty.to_string();
        let advice = if is_anonymous || cause.code() == Code::PERMISSION_DENIED {
            "Name a user with the role root in --from-user"
        } else if cause.code() == Code::UNAVAILABLE {
            // A server that wants a certificate may close the connection before its alert is read.
            "Check that etcd runs there, and whether it needs --from-tls-ca, or --from-tls-cert and --from-tls-key"
        } else {
            "Check the --from flags, and run the import again"
        };
        // The TLS errors name the flags for the cluster.
        let reason = error.to_string().replace("--tls-", "--from-tls-");
        anyhow!("{reason}. {advice}")
    }
}

pub(crate) async fn run(command: EtcdCommand, keyspace: CliResult<Keyspace>) -> CliResult {
    let keyspace = keyspace?;
    // The commands take only its clock.
    let runtime = GrpcRuntime::new(Tls::off());
    match command {
        EtcdCommand::Import(args) => import(&runtime, &keyspace, &args).await?.print(args.json),
        EtcdCommand::Advance { json } => advance(&runtime, &keyspace).await?.print(json),
    }
}

async fn advance(runtime: &GrpcRuntime, keyspace: &Keyspace) -> CliResult<Output> {
    let client = keyspace.connect().await?;
    let secret = random_secret().context("advance")?;
    let advanced = offline::advance(runtime, client, &keyspace.name, secret).await;
    let advanced = advanced.map_err(|error| keyspace.failure(error))?;
    let row = json!({
        "keyspace": keyspace.name,
        "old_revision": advanced.old_revision,
        "revision": advanced.revision,
    });
    let line = format!(
        "keyspace {} is advanced from revision {} to {}, and compacted: start its fronts",
        keyspace.name, advanced.old_revision, advanced.revision
    );
    Ok(Output::both(vec![row], vec![line]))
}

impl ImportArgs {
    fn urls(&self) -> CliResult<Vec<String>> {
        let urls = self.from.split(',').map(str::trim);
        let urls = Vec::from_iter(urls.filter(|url| !url.is_empty()).map(String::from));
        if urls.is_empty() {
            bail!("--from names no member of etcd");
        }
        for url in &urls {
            // The flags decide, and a password must not travel in plain text against the URL's word.
            if yadkv_util::needs_tls(url) && self.from_tls_ca.is_none() {
                bail!("{url} needs TLS: add --from-tls-ca");
            }
            if url.starts_with("http://") && self.from_tls_ca.is_some() {
                bail!("{url} has no TLS: use https://, or omit --from-tls-ca");
            }
        }
        Ok(urls)
    }

    fn tls(&self) -> CliResult<Tls> {
        let settings = Settings {
            ca: self.from_tls_ca.clone().unwrap_or_default(),
            cert: self.from_tls_cert.clone().unwrap_or_default(),
            key: self.from_tls_key.clone().unwrap_or_default(),
            ..Settings::default()
        };
        Tls::client(&settings).context("TLS towards etcd")
    }

    fn login(&self) -> CliResult<Option<AuthenticateRequest>> {
        let Some(name) = self.from_user.clone() else {
            return Ok(None);
        };
        let missing = |_| anyhow!("--from-user needs the password in ${PASSWORD_VARIABLE}");
        let password = std::env::var(PASSWORD_VARIABLE).map_err(missing)?;
        Ok(Some(AuthenticateRequest { name, password }))
    }
}

async fn import(
    runtime: &GrpcRuntime,
    keyspace: &Keyspace,
    args: &ImportArgs,
) -> CliResult<Output> {
    let login = args.login()?;
    let source = GrpcSource::new(args.urls()?, args.tls()?, login.clone());
    let mut options = ImportOptions {
        keyspace: keyspace.name.clone(),
        is_final: args.is_final,
        login: None,
        has_tls: keyspace.pd.files.is_some(),
        storage_quota: keyspace.prepare().await?,
        secret: random_secret().context("import")?,
    };
    if let Some(login) = login {
        options.login = Some(SourceLogin {
            user: login.name,
            password_hash: Argon2Passwords::default()
                .hash(login.password)
                .await
                .context("import")?,
        });
    }
    let client = keyspace.connect().await?;
    let display = Display::new();
    let observe = |progress| display.show(progress);
    let imported = offline::import(runtime, client, &source, &options, &observe).await;
    display.bar.finish_and_clear();
    let imported = imported.map_err(|error| keyspace.failure(error))?;
    Ok(summary(&keyspace.name, &imported))
}

/// Shows a bar on a terminal, and announces each phase everywhere.
struct Display {
    bar: ProgressBar,
    last: Mutex<Option<Progress>>,
}

impl Display {
    fn new() -> Self {
        let style = ProgressStyle::with_template("{bar:40} {human_pos}/{human_len} keys");
        // The template is constant, and the default style is an acceptable fallback.
        let style = style.unwrap_or_else(|_| ProgressStyle::default_bar());
        Self {
            bar: ProgressBar::no_length().with_style(style),
            last: Mutex::default(),
        }
    }

    fn show(&self, progress: Progress) {
        let last = self.last.lock().replace(progress);
        let known = advice(last.map(|last| last.needs).unwrap_or_default());
        for line in advice(progress.needs)
            .iter()
            .filter(|line| !known.contains(line))
        {
            self.bar.suspend(|| notice!("yadkv: {line}"));
        }
        if last.is_none_or(|last| last.phase != progress.phase) {
            self.bar.suspend(|| match progress.phase {
                Phase::Copying => notice!("yadkv: copying {} keys", progress.total),
                Phase::Following => notice!(
                    "yadkv: following etcd. To finish, stop its applications, press Ctrl-C, and repeat this command with --final"
                ),
                Phase::Comparing => notice!("yadkv: comparing {} keys", progress.total),
            });
        }
        self.bar.set_length(progress.total);
        self.bar.set_position(progress.keys);
    }
}

/// Returns a sentence for each setting whose default is too low for the applications.
fn advice(needs: Needs) -> Vec<String> {
    let size = needs.request_bytes.map(|bytes| {
        let mib = bytes.div_ceil(1 << 20);
        format!(
            "The fronts need etcd.request_size={mib}MiB or more, like etcd's --max-request-bytes."
        )
    });
    let operations = needs.txn_operations.map(|count| {
        format!("The fronts need etcd.txn_operations={count} or more, like etcd's --max-txn-ops.")
    });
    size.into_iter().chain(operations).collect()
}

fn summary(keyspace: &str, imported: &Imported) -> Output {
    let row = json!({
        "keyspace": keyspace,
        "revision": imported.revision,
        "keys": imported.keys,
        "value_bytes": imported.value_bytes,
        "index_bytes": imported.index_bytes,
        "leases": imported.leases,
        "users": imported.users,
        "roles": imported.roles,
        "auth_enabled": imported.is_auth_enabled,
        "users_without_password": imported.users_without_password,
        "needed_request_bytes": imported.needs.request_bytes,
    });
    let mut lines = vec![
        format!(
            "keyspace {keyspace} equals etcd at revision {}: {} keys with {} of values, {} leases, {} users and {} roles",
            imported.revision,
            imported.keys,
            bytes(imported.value_bytes),
            imported.leases,
            imported.users,
            imported.roles
        ),
        format!(
            "etcd.memory must be well above {}.",
            bytes(imported.index_bytes as u64)
        ),
    ];
    if imported.users_without_password > 0 {
        lines.push(format!(
            "{} users have no password, because etcd does not reveal them: set those with `etcdctl user passwd`.",
            imported.users_without_password
        ));
    }
    if imported.is_auth_enabled && imported.users_without_password == imported.users {
        lines.push("Only a certificate whose user has the role root can do that. Unless the fronts trust one, repeat the import with --from-user.".into());
    }
    lines.extend(advice(imported.needs));
    lines.push("If etcd ran with --max-txn-ops or --max-request-bytes, give the fronts those values as etcd.txn_operations and etcd.request_size.".into());
    Output::both(vec![row], lines)
}
