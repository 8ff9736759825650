//! `yadkv migrate`: copies a running cluster that speaks TiKV's protocol.

use super::empty_source::{self, Flags};
use super::{ApiVersion, KeyspaceArgs, job};
use crate::connection::args::ClusterArgs;
use crate::connection::{Endpoints, check_schemes};
use crate::error::CliResult;
use clap::{Args, ValueEnum};
use std::path::PathBuf;
use yadkv_backup::JobLimits;
use yadkv_backup::job::{Input, Source};
use yadkv_client::TlsFiles;
use yadkv_proto::backuppb::job_spec::Kind;
use yadkv_proto::backuppb::{JobState, LoadSpec};
use yadkv_proto::key::KeyRange;

#[derive(Args, Debug)]
#[command(
    after_help = "Each run is one pass, which writes the differences from the source and verifies them. The target \
                        is closed to clients until a pass with --final, so stop the source's writers before that one."
)]
pub(crate) struct MigrateArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    space: KeyspaceArgs,
    /// Copy from the cluster with these PD addresses, separated by commas.
    #[arg(long, value_name = "LIST")]
    from_pd: String,
    /// Select the kind of keys to copy.
    #[arg(long, value_enum)]
    kind: KeyKind,
    /// Read the source with this API version instead of --api.
    #[arg(long, value_enum)]
    from_api: Option<ApiVersion>,
    /// Read this keyspace of the source instead of --keyspace.
    #[arg(long, value_name = "NAME")]
    from_keyspace: Option<String>,
    /// Enable TLS to the source, and trust the CA certificates in this PEM file.
    #[arg(long, value_name = "FILE")]
    from_tls_ca: Option<PathBuf>,
    /// Present the certificate in this PEM file to the source.
    #[arg(long, value_name = "FILE", requires_all = ["from_tls_ca", "from_tls_key"])]
    from_tls_cert: Option<PathBuf>,
    /// Read that certificate's private key from this PEM file.
    #[arg(long, value_name = "FILE", requires = "from_tls_cert")]
    from_tls_key: Option<PathBuf>,
    /// Copy raw keys without their TTLs, which saves one request per key.
    #[arg(long)]
    no_ttl: bool,
    /// Delete the target's existing keys. Without it, the target must be empty.
    #[arg(long)]
    replace: bool,
    /// Copy an empty source even if an earlier pass has copied keys, or its other API version or kind of keys has some.
    #[arg(long)]
    allow_empty: bool,
    /// Open the target to clients after this pass.
    #[arg(long = "final")]
    is_final: bool,
    /// Print the result as one JSON object.
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum KeyKind {
    /// Copy raw keys with their TTLs. A pass is not a snapshot.
    Raw,
    /// Copy transactional keys at one timestamp.
    Txn,
}

pub(crate) async fn run(args: MigrateArgs) -> CliResult {
    let api = match (args.from_api, &args.from_keyspace) {
        (Some(api), _) => api,
        (None, Some(_)) => ApiVersion::V2,
        (None, None) => args.space.api,
    };
    let inherited = args
        .space
        .keyspace
        .clone()
        .filter(|_| api == ApiVersion::V2);
    let from = KeyspaceArgs {
        api,
        keyspace: args.from_keyspace.or(inherited),
    };
    let from_tls = args.from_tls_ca.map(|ca| TlsFiles {
        ca,
        identity: args.from_tls_cert.zip(args.from_tls_key),
    });
    check_schemes(&args.from_pd, from_tls.is_some(), "--from-tls-ca")?;
    let from_pd = Endpoints::new(&args.from_pd, from_tls)?;
    from_pd.check_one_cluster().await?;
    let target = args
        .cluster
        .checked_endpoints()
        .await?
        .connect(args.space.api()?)
        .await?;
    let source = Source {
        client: from_pd.connect(from.api()?).await?,
        with_ttl: !args.no_ttl,
        is_final: args.is_final,
    };
    let description = format!("cluster {}, {}", source.client.cluster_id(), from.name());
    let spec = LoadSpec {
        space: Some(target.own_space(args.kind == KeyKind::Txn)),
        replace: args.replace,
    };
    if !args.allow_empty {
        let jobs = target.admin().job_table(true).await?.jobs;
        let earlier = jobs.iter().find(|job| {
            // A pass that was interrupted has not counted the rows of those before it.
            let may_have_rows = job.rows > 0 || job.state() != JobState::Paused;
            job.kind() == Some(&Kind::Migrate(spec)) && !job.fenced.is_empty() && may_have_rows
        });
        let selected = empty_source::Source {
            pd: &from_pd,
            client: &source.client,
            space: &from,
            is_txn: args.kind == KeyKind::Txn,
            range: KeyRange::default(),
            replaces: earlier.map(|job| format!("the copy of job {}", job.id)),
        };
        let flags = Flags {
            api: "--from-api",
            raw: "--kind raw",
            txn: "--kind txn",
        };
        selected.check(&flags).await?;
    }
    let input = Input::Cluster(source, JobLimits::default());
    job::report(
        &job::run_here(&target, description, Kind::Migrate(spec), input, args.json).await?,
        args.json,
    )
}
