//! The coordinator of a bulk import, which loads sorted pieces into the range that they span.

use super::claim::Claim;
use super::load::{self, Part, Target};
use crate::error::Result;
use crate::repository::coverage::range_of;
use crate::task::Dispatcher;
use yadkv_proto::backuppb::{LoadSpec, Piece};
use yadkv_proto::key::KeyRange;

pub(super) async fn run(
    claim: &Claim,
    tasks: &Dispatcher,
    spec: LoadSpec,
    pieces: &[Piece],
) -> Result<()> {
    let (Some(first), Some(last)) = (pieces.first(), pieces.last()) else {
        return Ok(());
    };
    let range = KeyRange::new(range_of(first).start, range_of(last).end);
    let targets = Target::new(
        "the file's key range",
        spec.space.unwrap_or_default(),
        &range,
    );
    let parts: Vec<Part> = targets
        .iter()
        .flat_map(|target| target.parts(pieces))
        .collect();
    load::precheck(claim, &targets, spec.replace).await?;
    let token = load::begin(claim, &targets, spec.replace).await?;
    load::ingest(claim, tasks, &parts, (token, 0)).await?;
    load::finish(claim).await
}
