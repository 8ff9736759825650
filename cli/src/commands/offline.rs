//! `yadkv store dump` and `yadkv store salvage`, which work on a stopped store's data directory.

use super::job::printable;
use crate::error::{CliResult, Context};
use crate::output::print_line;
use crate::recovery::keys::UserKeys;
use crate::recovery::report::time;
use crate::table::{Output, bytes};
use anyhow::{anyhow, bail};
use bytesize::ByteSize;
use clap::Subcommand;
use indicatif::{HumanBytes, ProgressBar};
use serde_json::{Value, json};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use yadkv_backup_storage::{Access, Destination};
use yadkv_proto::key::KeyRange;
use yadkv_storage_node::config::Config;
use yadkv_storage_node::recovery::dump::{Dump, Event};
use yadkv_storage_node::recovery::salvage;

/// The memory for the engines, which a single pass over the data hardly uses.
const MEMORY: ByteSize = ByteSize::mib(256);

#[derive(Debug, Subcommand)]
pub(crate) enum OfflineCommand {
    /// List a stopped store's regions, and write their data as a backup. The store's directory is only
    /// read, and corrupt data is skipped and named.
    Dump {
        /// Read the store in this directory.
        #[arg(long)]
        data_dir: PathBuf,
        /// Write a backup to this new directory, for `yadkv restore --local`.
        #[arg(long, value_name = "DIR")]
        to: Option<PathBuf>,
        /// Print one JSON object per line.
        #[arg(long)]
        json: bool,
    },
    /// Replace a stopped store's corrupt Raft log with its intact records. The store then starts
    /// frozen, and `yadkv ctl recover` can use its replicas.
    Salvage {
        /// Repair the store in this directory.
        #[arg(long)]
        data_dir: PathBuf,
    },
}

pub(crate) async fn run(command: OfflineCommand) -> CliResult {
    let (OfflineCommand::Dump { data_dir, .. } | OfflineCommand::Salvage { data_dir }) = &command;
    let mut config = Config::default();
    (config.store.data_dir, config.store.memory) = (data_dir.clone(), MEMORY);
    match command {
        OfflineCommand::Dump { to, json, .. } => dump(&config, to.as_deref(), json).await,
        OfflineCommand::Salvage { .. } => {
            let intact = || anyhow!("the Raft log is intact, so nothing was changed");
            let lost = salvage::run(&config)
                .context("cannot salvage the store")?
                .ok_or_else(intact)?;
            lost.iter().try_for_each(print_line)?;
            print_line("The log is salvaged. Start the store, and run `yadkv ctl recover`.")
        }
    }
}

async fn dump(config: &Config, to: Option<&Path>, json: bool) -> CliResult {
    let mut scratch = tempfile::Builder::new();
    let scratch = scratch
        .prefix("yadkv-dump-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir();
    let scratch = scratch.context("cannot create a scratch directory: set TMPDIR")?;
    // The engine's errors name the scratch directory's links instead of the store's files.
    let (linked, real) = (
        scratch.path().display().to_string(),
        config.store.data_dir.display().to_string(),
    );
    let located = |text: &str| printable(&text.replace(&linked, &real));
    let dump =
        Dump::open(config, scratch.path()).map_err(|error| anyhow!(located(&error.to_string())))?;
    let print = |row: Value, lines: Vec<String>| Output::both(vec![row], lines).print(json);
    list(&dump, print)?;
    for problem in dump
        .contents
        .problems
        .iter()
        .map(|problem| located(problem))
    {
        print(
            json!({ "type": "problem", "error": problem }),
            vec![problem],
        )?;
    }
    let Some(to) = to else {
        return Ok(());
    };
    let destination = Destination {
        url: to.display().to_string(),
        ..Destination::default()
    };
    let (repository, bar) = (
        destination.open(Access::Create)?,
        ProgressBar::new_spinner(),
    );
    let (mut read, mut skipped, mut printed) = (0, 0, Ok(()));
    let written = dump.write(&repository, |event| match event {
        Event::Read(bytes) => {
            read += bytes;
            bar.set_message(HumanBytes(read).to_string());
        }
        Event::Skipped(space, range, error) => {
            let (keys, error) = (
                UserKeys::new(&dump.metadata, space, range.clone()),
                located(&error),
            );
            let row = json!({ "type": "skipped", "keys": [keys.to_json()], "error": error });
            printed = bar.suspend(|| print(row, vec![format!("Skipped {keys}: {error}")]));
            skipped += 1;
        }
    });
    let backup = written.await.context(to.display());
    bar.finish_and_clear();
    let backup = printed.and(backup)?;
    let row = json!({ "type": "backup", "rows": backup.rows, "bytes": backup.bytes, "skipped_ranges": skipped });
    let line = format!(
        "Wrote {} keys ({}) to {}. Unreadable ranges: {skipped}.",
        backup.rows,
        bytes(backup.bytes),
        to.display()
    );
    print(row, vec![line])?;
    if skipped > 0 {
        bail!(
            "the dump lacks the unreadable ranges: restore what it has, and dump another store for those"
        );
    }
    Ok(())
}

fn list(dump: &Dump, print: impl Fn(Value, Vec<String>) -> CliResult) -> CliResult {
    let (store_id, cluster_id, locks) = (
        dump.identity.store_id,
        dump.identity.cluster_id,
        dump.contents.undecided_locks,
    );
    let row = json!({ "type": "store", "store_id": store_id, "cluster_id": cluster_id, "undecided_locks": locks });
    let mut lines = vec![format!("Store {store_id} of cluster {cluster_id}")];
    lines.extend((locks > 0).then(|| format!("Keys that keep their previous values, because their transactions are undecided here: {locks}")));
    print(row, lines)?;
    for one in &dump.contents.regions {
        let (id, (keys, mut lines)) = (
            one.region.id,
            UserKeys::describe(&dump.metadata, &KeyRange::of(&one.region)),
        );
        lines.insert(
            0,
            match one.applied_ms {
                0 => format!("Region {id}"),
                ms => format!("Region {id}, complete up to {}", time(ms)),
            },
        );
        print(
            json!({ "type": "region", "id": id, "applied_ms": one.applied_ms, "keys": keys }),
            lines,
        )?;
    }
    for range in dump.absent() {
        let (keys, mut lines) = UserKeys::describe(&dump.metadata, &range);
        if !keys.is_empty() {
            lines.insert(0, "Not on this store".into());
            print(json!({ "type": "absent", "keys": keys }), lines)?;
        }
    }
    Ok(())
}
