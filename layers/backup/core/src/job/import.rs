//! The coordinator of a bulk import, which loads sorted pieces into the range that they span.

use super::claim::Claim;
use super::ingest::{self, Part, Target};
use super::metadata::check_not_of_fronts;
use crate::error::Result;
use crate::repository::coverage::range_of;
use crate::task::TaskDispatcher;
use std::sync::Arc;
use yadkv_proto::backuppb::{LoadSpec, Piece, Slice, State};
use yadkv_proto::key::KeyRange;

pub(super) async fn run(
    claim: &Claim,
    tasks: &TaskDispatcher,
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
    let slice = |piece: &Piece| Slice {
        range: piece.range.clone(),
        piece: Some(piece.clone()),
    };
    let state = Arc::new(State {
        bases: pieces.iter().map(slice).collect(),
        ..State::default()
    });
    let parts: Vec<Part> = targets
        .iter()
        .flat_map(|target| target.parts(&state))
        .collect();
    let bytes = pieces.iter().map(|piece| piece.bytes).sum();
    check_not_of_fronts(&claim.client, spec.space.unwrap_or_default()).await?;
    ingest::precheck(claim, &targets, spec.replace, |_| bytes).await?;
    let token = ingest::begin(claim, &targets, spec.replace).await?;
    ingest::write_parts(claim, tasks, &parts, token, false).await?;
    ingest::finish(claim).await
}
