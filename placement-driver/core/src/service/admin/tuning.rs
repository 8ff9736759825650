//! Validates and proposes an operator's [adjustments of scheduling](crate::cluster::tuning).

use crate::error::RequestError;
use crate::service::call::AdminReply;
use crate::service::completion::Completion;
use crate::service::context::Context;
use yadkv_proto::metapb::StoreLabel;
use yadkv_proto::placementpb::Tune;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::placementpb::tune::Change;

const LABEL_BYTES_MAX: usize = 253;

pub(crate) fn execute(ctx: &mut Context<'_>, tune: Tune, reply: AdminReply) {
    if let Some(Change::Relabel(change)) = &tune.change {
        let check = |label| check_label(label, &ctx.config.schedule.levels);
        if let Err(reason) = change.labels.iter().try_for_each(check) {
            return reply(Err(RequestError::Invalid(reason)));
        }
    }
    let now_ms = ctx.now.wall_ms;
    ctx.propose(
        Operation::Tune(Tune { now_ms, ..tune }),
        Completion::Tuning(reply),
    );
}

fn check_label(StoreLabel { key, value }: &StoreLabel, levels: &[String]) -> Result<(), String> {
    if !value.is_empty() && !levels.contains(key) {
        return Err(format!(
            "{key:?} is not one of the location labels {}: add it to schedule.levels (location-labels) first",
            levels.join(", ")
        ));
    }
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-_./".contains(letter);
    if key.len().max(value.len()) <= LABEL_BYTES_MAX && value.chars().all(is_allowed) {
        Ok(())
    } else {
        Err(format!(
            "a label has at most {LABEL_BYTES_MAX} letters, digits and \"-_./\""
        ))
    }
}
