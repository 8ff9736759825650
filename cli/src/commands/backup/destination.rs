//! The flags that say where a command's backups are.

use crate::commands::job;
use crate::error::{CliResult, Context};
use bytesize::ByteSize;
use clap::Args;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use yadkv_backup::JobLimits;
use yadkv_backup::job::Input;
use yadkv_backup::repository::Repository;
use yadkv_backup::storage::retry::Retries;
use yadkv_backup_storage::{Access, Destination};
use yadkv_client::Client;
use yadkv_client::grpc::{GrpcRuntime, Tls};
use yadkv_proto::backuppb::job_spec::Kind;
use yadkv_proto::backuppb::{Job, Selection};

/// Flags for a destination that the command opens itself.
#[derive(Args, Debug)]
#[command(next_help_heading = "Local destination")]
pub(super) struct LocalArgs {
    /// Treat DEST as a directory or an s3://BUCKET/PREFIX URL, which this command reads and writes
    /// itself. Otherwise DEST is a name in the stores' backup.destinations.
    #[arg(long)]
    pub(super) local: bool,
    /// Connect to the S3 server at this URL instead of Amazon S3.
    #[arg(long, value_name = "URL", requires = "local")]
    endpoint: Option<String>,
    /// Sign S3 requests for this region.
    #[arg(long, requires = "local")]
    region: Option<String>,
    /// Read S3 credentials from this AWS credentials file instead of the environment.
    #[arg(long, value_name = "FILE", requires = "local")]
    credentials_file: Option<PathBuf>,
    /// Get S3 credentials from the cloud's metadata service.
    #[arg(long, requires = "local", conflicts_with = "credentials_file")]
    instance_credentials: bool,
    /// Also trust the CA certificates in this PEM file for the S3 server.
    #[arg(long, value_name = "FILE", requires = "local")]
    ca_file: Option<PathBuf>,
    /// Put the bucket into the S3 server's host name instead of the path.
    #[arg(long, requires = "local")]
    virtual_hosted: bool,
    /// Encrypt new data files for this age public key. Repeat it for several keys.
    #[arg(long, value_name = "KEY", requires = "local")]
    recipient: Vec<String>,
    /// Decrypt data files with the age private keys in this file.
    #[arg(long, value_name = "FILE", requires = "local")]
    identity: Option<PathBuf>,
    /// Limit the bytes of keys and values per second, such as 50MiB. There is no limit by default.
    #[arg(long, value_name = "SIZE", requires = "local")]
    rate: Option<ByteSize>,
    /// Wait this long for a destination that fails. The default is 1h, and a listing does not wait.
    #[arg(long, value_name = "DURATION", requires = "local", value_parser = parse_retry_time)]
    retry_time: Option<Duration>,
}

fn parse_retry_time(text: &str) -> Result<Duration, String> {
    let time = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    if time > JobLimits::RETRY_TIME_MAX {
        return Err("it is at most 12h".into());
    }
    Ok(time)
}

impl LocalArgs {
    pub(super) fn destination(&self, url: &str) -> Destination {
        Destination {
            url: url.to_owned(),
            endpoint: self.endpoint.clone().unwrap_or_default(),
            region: self.region.clone().unwrap_or_default(),
            credentials_file: self.credentials_file.clone().unwrap_or_default(),
            instance_credentials: self.instance_credentials,
            ca_file: self.ca_file.clone().unwrap_or_default(),
            virtual_hosted: self.virtual_hosted,
            recipients: self.recipient.clone(),
            identity_file: self.identity.clone().unwrap_or_default(),
        }
    }

    /// Opens a repository for a command without a job. Its requests wait out an outage, and log why.
    pub(super) fn open(&self, destination: &Destination, access: Access) -> CliResult<Repository> {
        let retries = Retries::new(Arc::new(GrpcRuntime::new(Tls::off())), self.retry_time());
        Ok(destination.open(access)?.retrying(&retries))
    }

    fn retry_time(&self) -> Duration {
        self.retry_time.unwrap_or(JobLimits::default().retry_time)
    }

    pub(super) fn rate(&self) -> u64 {
        self.rate.map_or(0, |rate| rate.as_u64())
    }

    /// Runs a backup or restore in this process.
    pub(super) async fn run(
        &self,
        client: &Client,
        url: &str,
        kind: Kind,
        json: bool,
    ) -> CliResult<Job> {
        let access = match kind {
            Kind::Backup(_) => Access::Create,
            _ => Access::Existing,
        };
        let repository = self.destination(url).open(access)?;
        let tasks = job::local_tasks(client, repository, self.rate(), self.retry_time());
        // A job is resumed by its description, which must not depend on the working directory.
        let path = std::fs::canonicalize(url).map(|path| path.display().to_string());
        let description = path.unwrap_or_else(|_| url.to_owned());
        job::run_here(client, description, kind, Input::Repository(tasks), json).await
    }
}

/// Flags that select key spaces.
#[derive(Args, Debug)]
pub(super) struct SelectionArgs {
    /// Include only this API V2 keyspace. Repeat it for several keyspaces.
    #[arg(long, value_name = "NAME")]
    keyspace: Vec<String>,
    /// Include only the API V1 keys, and the keyspaces that --keyspace names.
    #[arg(long, value_name = "v1", value_parser = ["v1"], hide_possible_values = true)]
    api: Option<String>,
}

impl SelectionArgs {
    pub(super) fn selection(&self) -> Option<Selection> {
        let mut keyspaces = self.keyspace.clone();
        keyspaces.sort();
        keyspaces.dedup();
        let selection = Selection {
            keyspaces,
            v1: self.api.is_some(),
        };
        (!selection.is_all()).then_some(selection)
    }
}

/// Waits for a job that has just been submitted to the stores, unless `detach` is set.
pub(super) async fn follow_unless(
    client: &Client,
    submitted: yadkv_client::Result<Job>,
    detach: bool,
    json: bool,
) -> CliResult<Job> {
    let submitted = submitted.context("cannot start the job")?;
    if detach {
        return Ok(submitted);
    }
    job::follow(&client.admin(), submitted.id, json).await
}
