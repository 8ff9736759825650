//! Rewrites the changes of a key range into files with disjoint keys. It keeps every version.

use super::Worker;
use crate::error::Result;
use crate::planted::{self, Planted};
use crate::repository::changes::{ChangeReader, ChangeWriter, Versions};
use yadkv_proto::backuppb::{MergeTask, Piece};
use yadkv_proto::ts::Ts;

pub(super) async fn run(worker: &Worker, task: MergeTask) -> Result<Vec<Piece>> {
    let repository = &worker.repository;
    let random = || worker.client.runtime().random();
    let options = worker.change_options(task.backup_id, task.space.unwrap_or_default(), &random);
    let versions = if planted::is(Planted::MergeDropsVersions) {
        Versions::NewestAt(Ts::MAX)
    } else {
        Versions::All
    };
    let range = task.range.unwrap_or_default().into();
    let mut reader = ChangeReader::new(
        repository,
        &task.change_files,
        range,
        versions,
        options.file_bytes,
    );
    let mut writer = ChangeWriter::new(repository, options);
    let mut unpaid = 0;
    while let Some(change) = reader.next().await? {
        worker.pay(&mut unpaid, change.bytes()).await;
        writer.add(change).await?;
    }
    worker.throttle(unpaid).await;
    writer.finish().await
}
