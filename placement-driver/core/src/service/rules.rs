//! Sets and removes placement rules.
//!
//! A rule is replicated once its range and labels are valid and the stores can satisfy it. The
//! scheduler then splits regions at its boundaries and enforces it; see [`crate::schedule::rules`].

use super::call::Reply;
use super::completion::Completion;
use super::context::Context;
use crate::error::RequestError;
use crate::schedule::Stores;
use crate::schedule::rules;
use prost::Message;
use yadkv_proto::api::PdResponse;
use yadkv_proto::codec;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::placementpb::{RemoveRule, SetRule};
use yadkv_proto::storagepb::{Rule, V1Owner};
use yadkv_proto::yadkvpb::{RemoveRuleResponse, SetRuleRequest, SetRuleResponse};

const NAME_BYTES_MAX: usize = 64;

const RULE_BYTES_MAX: usize = 32 << 10;

const REPLICAS_MAX: u32 = 9;

/// Handles `SetRule`.
pub(crate) fn set(ctx: &mut Context<'_>, request: SetRuleRequest, reply: Reply) {
    let rule = request.rule.unwrap_or_default();
    if let Err(reason) = validate(ctx, &rule, request.anyway) {
        return reply(Err(RequestError::Invalid(reason)));
    }
    let response = Box::new(PdResponse::SetRule(SetRuleResponse {}));
    let set = Operation::SetRule(SetRule { rule: Some(rule) });
    ctx.propose(set, Completion::Rule(reply, response));
}

/// Handles `RemoveRule`.
pub(crate) fn remove(ctx: &mut Context<'_>, name: String, reply: Reply) {
    if !ctx.cluster.rules().contains_key(&name) {
        return reply(Err(RequestError::Invalid(format!(
            "there is no rule {name:?}"
        ))));
    }
    let response = Box::new(PdResponse::RemoveRule(RemoveRuleResponse {}));
    let remove = Operation::RemoveRule(RemoveRule { name });
    ctx.propose(remove, Completion::Rule(reply, response));
}

/// Checks that a rule is well formed and, unless it is set `anyway`, that the stores can satisfy it.
pub(super) fn validate(ctx: &Context<'_>, rule: &Rule, anyway: bool) -> Result<(), String> {
    check_rule(ctx, rule)?;
    match unsatisfiable_reason(ctx, rule).filter(|_| !anyway) {
        Some(reason) => Err(format!(
            "rule {} cannot be satisfied: {reason}. Add matching stores, or force it with --anyway",
            rule.name
        )),
        None => Ok(()),
    }
}

fn check_rule(ctx: &Context<'_>, rule: &Rule) -> Result<(), String> {
    let letter = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    if !(1..=NAME_BYTES_MAX).contains(&rule.name.len()) || !rule.name.bytes().all(letter) {
        return Err(format!(
            "a rule name must have 1 to {NAME_BYTES_MAX} letters, digits, \"-\" and \"_\""
        ));
    }
    if rule.encoded_len() > RULE_BYTES_MAX {
        return Err(format!("a rule has at most {RULE_BYTES_MAX} bytes"));
    }
    let boundaries = [&rule.start_key, &rule.end_key];
    let boundaries = boundaries
        .into_iter()
        .filter(|boundary| !boundary.is_empty());
    let transactional = ctx.cluster.v1_owner() == V1Owner::Transactions;
    for boundary in boundaries {
        let is_legal = codec::is_legal_border(boundary);
        if !is_legal || (transactional && !codec::is_encoded(boundary)) {
            return Err("the rule's start or end key is not a valid region boundary".into());
        }
    }
    if !rule.end_key.is_empty() && rule.start_key >= rule.end_key {
        return Err("the rule's end key must be greater than its start key".into());
    }
    let most = rule.replicas.max(rule.learners);
    if most > REPLICAS_MAX {
        return Err(format!("at most {REPLICAS_MAX} replicas, not {most}"));
    }
    let levels = &ctx.config.schedule.levels;
    let selectors = rule.stores.iter().chain(&rule.leaders);
    let selectors = selectors.chain(&rule.learner_stores);
    for place in selectors {
        if !levels.contains(&place.level) {
            let known = levels.join(", ");
            return Err(format!(
                "unknown location label {:?}: use one of {known}",
                place.level
            ));
        }
        if place.values.is_empty() {
            return Err(format!("label {} needs at least one value", place.level));
        }
    }
    Ok(())
}

fn unsatisfiable_reason(ctx: &Context<'_>, rule: &Rule) -> Option<String> {
    let stores = ctx.cluster.stores();
    let config = &ctx.config.schedule;
    let none = std::iter::empty();
    let seen = Stores::of(
        stores,
        none,
        ctx.reports,
        config,
        ctx.config.timing,
        ctx.now.moment,
    );
    rules::unsatisfiable_reason(rule, stores, &seen.by_id, config)
}
