//! The `import` and `export` commands of `yadkv raw` and `yadkv txn`, and their file format ([`tsv`]).

mod bulk;
mod decode;
mod detect_format;
mod export;
mod import;
mod keys;
mod partial;
mod quoted;
mod source;
pub(super) mod tsv;

pub(super) use keys::{KeyKind, Keys};

use crate::error::{CliResult, Context};
use crate::text::unescape;
use clap::Args;
use detect_format::{Detected, FormatArgs};
use source::Source;
use std::path::{Path, PathBuf};
use tsv::Records;

#[derive(Args, Debug)]
pub(super) struct ImportArgs {
    /// Read this file, or standard input for `-`.
    file: PathBuf,
    #[command(flatten)]
    overrides: FormatArgs,
    /// Sort the file in the temporary directory, and load it like a restore. The range from its first
    /// key to its last must be empty, and is closed to clients until it is verified.
    #[arg(long)]
    bulk: bool,
    /// With --bulk, delete the existing keys in that range.
    #[arg(long, requires = "bulk")]
    replace: bool,
}

#[derive(Args, Debug)]
pub(super) struct ExportArgs {
    /// Start at this key.
    #[arg(default_value = "")]
    start: String,
    /// Stop before this key; empty means no upper bound.
    #[arg(default_value = "")]
    end: String,
    /// Write to this file, replacing it only when the export is complete.
    #[arg(long)]
    out: Option<PathBuf>,
}

/// Imports a file, or standard input if its name is `-`.
pub(super) async fn import(keys: Keys, args: ImportArgs) -> CliResult {
    let (name, mut source) = if args.file == Path::new("-") {
        let name = "standard input".to_owned();
        let source = Source::stream(std::io::stdin()).context(&name)?;
        (name, source)
    } else {
        (args.file.display().to_string(), Source::open(&args.file)?)
    };
    let with_ttl = keys.kind == KeyKind::RawWithTtl;
    let found = detect_format::find(&source, &name, &args.overrides, with_ttl);
    let Detected { form, bytes, notes } = found.context("nothing was imported")?;
    notes.iter().for_each(|note| eprintln!("yadkv: {note}"));
    let bar = super::job::progress_bar();
    if source.is_complete() {
        bar.set_length(bytes);
    }
    if args.bulk {
        let records = Records::new(source.read().context(&name)?, name.clone(), form)?;
        return bulk::run(&keys, records, &name, (args.replace, bar)).await;
    }
    import::run(keys, (&args.file, name), source, form, bar).await
}

pub(super) async fn export(keys: Keys, args: ExportArgs) -> CliResult {
    let range = partial::Range {
        target: keys.name.clone(),
        start: unescape(&args.start)?,
        end: unescape(&args.end)?,
    };
    export::run(&keys, range, args.out.as_deref()).await
}
