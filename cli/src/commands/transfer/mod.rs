//! The `import` and `export` commands of `yadkv raw` and `yadkv txn`. Their file format is in
//! [`yadkv_import`].

mod bulk;
mod export;
mod import;
mod keys;
mod partial;

pub(super) use keys::{KeyKind, Keys};

use super::empty_source::{self, Flags};
use super::range::RangeArgs;
use crate::error::{CliResult, Context};
use crate::output::notice;
use anyhow::bail;
use clap::{Args, ValueEnum};
use std::path::{Path, PathBuf};
use yadkv_backup::job::{RowLimit, check_key};
use yadkv_import::detect_format::{self, Detected, Overrides};
use yadkv_import::source::Source;
use yadkv_import::tsv::{Record, Records};
use yadkv_proto::key::KeyRange;
use yadkv_proto::limits::TTL_S_MAX;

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

/// Flags that override format detection.
#[derive(Args, Debug)]
struct FormatArgs {
    /// Set the encoding of a file that is not UTF-8 and has no byte-order mark, such as
    /// windows-1252 or utf-16le. Use `bytes` to store the data unchanged.
    #[arg(long, value_name = "NAME")]
    encoding: Option<String>,
    /// Keep quotes around fields as data, or remove them as spreadsheet quoting. Required only if
    /// the file is ambiguous.
    #[arg(long, value_enum)]
    quotes: Option<Quotes>,
    /// Ignore this many lines at the start, such as a spreadsheet's title and header row. Required if the
    /// first lines look like those; 0 imports them as keys.
    #[arg(long, value_name = "N")]
    skip_lines: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Quotes {
    Keep,
    Remove,
}

impl FormatArgs {
    fn into_overrides(self) -> Overrides {
        Overrides {
            encoding: self.encoding,
            skip_lines: self.skip_lines,
            quotes: self.quotes.map(|quotes| match quotes {
                Quotes::Keep => detect_format::Quotes::Keep,
                Quotes::Remove => detect_format::Quotes::Remove,
            }),
        }
    }
}

#[derive(Args, Debug)]
pub(super) struct ExportArgs {
    #[command(flatten)]
    keys: RangeArgs,
    /// Write to this file, replacing it only when the export is complete.
    #[arg(long)]
    out: Option<PathBuf>,
    /// Export nothing even if the file has records, or the other API version or kind of keys has some in the range.
    #[arg(long)]
    allow_empty: bool,
}

/// Imports a file, or standard input if its name is `-`.
pub(super) async fn import(keys: Keys, args: ImportArgs) -> CliResult {
    partial::check_finished(&args.file)?;
    let (name, mut source) = if args.file == Path::new("-") {
        let name = "standard input".to_owned();
        let source = Source::stream(std::io::stdin()).context(&name)?;
        (name, source)
    } else {
        (args.file.display().to_string(), Source::open(&args.file)?)
    };
    let with_ttl = keys.kind == KeyKind::RawWithTtl;
    let space = keys.client.own_space(keys.kind == KeyKind::Txn);
    let limit = RowLimit::of(&keys.client)
        .await
        .context("nothing was imported")?;
    let check = |record: &Record| {
        if record.ttl_s > TTL_S_MAX {
            return Err(format!("a TTL is at most {TTL_S_MAX} s"));
        }
        let fits = if args.bulk {
            limit.check_load(&record.key, record.value.len())
        } else {
            limit.check_write(space, &record.key, record.value.len())
        };
        check_key(space, &record.key)
            .and(fits)
            .map_err(|error| error.to_string())
    };
    let overrides = args.overrides.into_overrides();
    let found = detect_format::find(&source, &name, &overrides, with_ttl, &check);
    let Detected { form, bytes, notes } = found.context("nothing was imported")?;
    notes.iter().for_each(|note| notice!("yadkv: {note}"));
    let bar = super::job::progress_bar();
    if source.is_complete() {
        bar.set_length(bytes);
    }
    if args.bulk {
        let records = Records::new(source.read().context(&name)?, name.clone(), form);
        return bulk::run(&keys, records, &name, args.replace, &check, bar).await;
    }
    import::run(keys, (&args.file, name), source, form, bar).await
}

pub(super) async fn export(keys: Keys, args: ExportArgs) -> CliResult {
    let KeyRange { start, end } = args.keys.range()?;
    let range = partial::Range {
        target: format!("{}, id {:?}", keys.name, keys.keyspace_id()),
        start: start.into(),
        end: end.into(),
    };
    if !range.end.is_empty() && range.start > range.end {
        bail!("the range is reversed: give the lower key first");
    }
    if !args.allow_empty {
        let has_content = |file: &&Path| {
            file.metadata()
                .is_ok_and(|found| found.is_file() && found.len() > 0)
        };
        let earlier = args.out.as_deref().filter(has_content);
        let source = empty_source::Source {
            pd: &keys.pd,
            client: &keys.client,
            space: &keys.space,
            is_txn: keys.kind == KeyKind::Txn,
            range: KeyRange::new(range.start.clone(), range.end.clone()),
            replaces: earlier.map(|file| file.display().to_string()),
        };
        let flags = Flags {
            api: "--api",
            raw: "`raw export`",
            txn: "`txn export`",
        };
        source.check(&flags).await.context("nothing was exported")?;
    }
    export::run(&keys, range, args.out.as_deref()).await
}
