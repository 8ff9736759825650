//! `import --bulk`: sorts the records on disk, and loads them behind a fence like a restore.

use super::{KeyKind, Keys};
use crate::commands::job;
use crate::error::{CliResult, Context};
use indicatif::ProgressBar;
use std::sync::Arc;
use std::time::Duration;
use yadkv_backup::job::Input;
use yadkv_backup::repository::Repository;
use yadkv_backup::repository::pieces::PieceOptions;
use yadkv_backup::sort::Sorter;
use yadkv_backup_storage::Scratch;
use yadkv_import::detect_format::Check;
use yadkv_import::tsv::Records;
use yadkv_proto::backuppb::job_spec::Kind;
use yadkv_proto::backuppb::{LoadSpec, Row};
use yadkv_proto::ts::Ts;

/// The size of a sorted piece, which makes a sorted run 64 MiB.
const FILE_BYTES: u64 = 2 << 20;
/// The number of records between updates of the progress bar.
const BAR_RECORDS: u64 = 1000;

pub(super) async fn run(
    keys: &Keys,
    mut records: Records<'_>,
    name: &str,
    replace: bool,
    check: Check<'_>,
    bar: ProgressBar,
) -> CliResult {
    let client = &keys.client;
    let scratch = Scratch::new().context("nothing was imported")?;
    let repository = Repository::new(Arc::new(scratch));
    let now = client.timestamp().await.context("import")?;
    let options = PieceOptions {
        backup_id: 0,
        space: client.own_space(keys.kind == KeyKind::Txn),
        ts: Ts(now.version()),
        file_bytes: FILE_BYTES,
        random: &|| client.runtime().random(),
    };
    let mut sorter = Sorter::new(&repository, options);
    while let Some(record) = records.next().context("nothing was imported")? {
        let position = records.position();
        // Only the beginning of a long stream has been checked so far.
        check(&record).context(format_args!(
            "nothing was imported: {name}, line {}",
            position.line
        ))?;
        if position.line.is_multiple_of(BAR_RECORDS) {
            bar.set_position(position.offset);
        }
        let row = Row {
            key: record.key,
            value: Some(record.value),
            expires_ms: match record.ttl_s {
                0 => 0,
                ttl_s => now.physical_ms.saturating_add(ttl_s.saturating_mul(1000)),
            },
        };
        sorter.add(row).await.context("nothing was imported")?;
    }
    let pieces = sorter.finish().await.context("nothing was imported")?;
    bar.finish_and_clear();
    // The same text in the same format yields the same pieces, so only then may a job be resumed.
    let (position, form) = (records.position(), records.form().describe());
    let description = format!(
        "{name} ({} bytes, CRC {:08x}, {form})",
        position.offset,
        position.sum()
    );
    let spec = LoadSpec {
        space: Some(options.space),
        replace,
    };
    let tasks = job::local_tasks(client, repository, 0, Duration::ZERO);
    let input = Input::Sorted(tasks, pieces);
    let ended = job::run_here(client, description, Kind::Import(spec), input, false).await?;
    job::report(&ended, false)
}
