//! Sets and removes placement rules.
//!
//! A rule is replicated once its range and labels are valid and the stores can satisfy it. The
//! scheduler then splits regions at its boundaries and enforces it; see [`crate::schedule::rules`].

use super::call::{Refusal, Reply};
use super::leadership::Office;
use super::schedule::Round;
use super::write::Purpose;
use super::{Leadership, Member};
use crate::schedule::{Stores, rules};
use bytes::Bytes;
use prost::Message;
use std::collections::BTreeMap;
use yadkv_proto::api::PdResponse;
use yadkv_proto::codec;
use yadkv_proto::id::RegionId;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::placementpb::{RemoveRule, SetRule};
use yadkv_proto::storagepb::{Rule, V1Owner};
use yadkv_proto::time::Now;
use yadkv_proto::yadkvpb::{RemoveRuleResponse, SetRuleRequest, SetRuleResponse};

const NAME_BYTES_MAX: usize = 64;
const RULE_BYTES_MAX: usize = 32 << 10;
const REPLICAS_MAX: u32 = 9;

impl Member {
    /// Handles `SetRule`.
    pub(super) fn set_rule(&mut self, request: SetRuleRequest, reply: Reply, now: Now) {
        let rule = request.rule.unwrap_or_default();
        let checked = self.check_rule(&rule);
        let lacks = self.lacks(&rule, now).filter(|_| !request.anyway);
        let checked = checked.and(lacks.map_or(Ok(()), |lacks| {
            let reason = format!("rule {} cannot be satisfied: {lacks}", rule.name);
            Err(reason + ". Add matching stores, or force it with --anyway")
        }));
        if let Err(reason) = checked {
            return reply(Err(Refusal::Invalid(reason)));
        }
        if !self.all_know_rules(&rule) {
            let reason = "placement rules are unavailable until every PD member runs this release";
            return reply(Err(Refusal::Unavailable(reason)));
        }
        let answer = Box::new(PdResponse::SetRule(SetRuleResponse {}));
        let set = Operation::SetRule(SetRule { rule: Some(rule) });
        self.write(set, Purpose::Rule(reply, answer));
    }

    /// Handles `RemoveRule`.
    pub(super) fn remove_rule(&mut self, name: String, reply: Reply) {
        if !self.cluster.rules().contains_key(&name) {
            return reply(Err(Refusal::Invalid(format!("there is no rule {name:?}"))));
        }
        let answer = Box::new(PdResponse::RemoveRule(RemoveRuleResponse {}));
        let remove = Operation::RemoveRule(RemoveRule { name });
        self.write(remove, Purpose::Rule(reply, answer));
    }

    /// Returns whether every member supports the rule. An existing rule with the same features
    /// proves it.
    fn all_know_rules(&self, rule: &Rule) -> bool {
        let mut rules = self.cluster.rules().values();
        let known = rules.any(|one| one.learners > 0 || rule.learners == 0);
        known || (self.all_heard() && self.nobody_lags())
    }

    fn check_rule(&self, rule: &Rule) -> Result<(), String> {
        let letter = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        if !(1..=NAME_BYTES_MAX).contains(&rule.name.len()) || !rule.name.bytes().all(letter) {
            return Err(format!(
                "a rule name must have 1 to {NAME_BYTES_MAX} letters, digits, \"-\" and \"_\""
            ));
        }
        if rule.encoded_len() > RULE_BYTES_MAX {
            return Err(format!("a rule has at most {RULE_BYTES_MAX} bytes"));
        }
        let borders = [&rule.start_key, &rule.end_key];
        let borders = borders.into_iter().filter(|border| !border.is_empty());
        let transactional = self.cluster.v1_owner() == V1Owner::Transactions;
        for border in borders {
            let is_legal = codec::is_legal_border(border);
            if !is_legal || (transactional && !codec::is_encoded(border)) {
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
        let levels = &self.config.schedule.levels;
        let places = rule.stores.iter().chain(&rule.leaders);
        let places = places.chain(&rule.learner_stores);
        for place in places {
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

    fn lacks(&self, rule: &Rule, now: Now) -> Option<String> {
        let Leadership::Leader(office) = &self.leadership else {
            return None;
        };
        let (stores, config) = (self.cluster.stores(), &self.config.schedule);
        let none = std::iter::empty();
        let seen = Stores::of(stores, none, &office.reports, config, now.moment);
        rules::lacks(rule, stores, &seen.by_id, config)
    }
}

impl Office {
    /// Requests splits at the boundaries of placement rules.
    pub(super) fn cut_at_rules(&mut self, round: &Round<'_>) {
        let map = round.cluster.regions();
        let mut missing: BTreeMap<RegionId, Vec<Bytes>> = BTreeMap::new();
        for border in round.stores.rules.borders() {
            let region = map
                .by_key(border)
                .filter(|region| region.start_key != *border);
            if let Some(region) = region {
                let keys = missing.entry(RegionId(region.id)).or_default();
                keys.push(border.clone());
            }
        }
        for (id, mut keys) in missing {
            keys.sort();
            keys.dedup();
            if let Some(region) = map.by_id(id) {
                self.order_cut(region, keys, round.cluster);
            }
        }
    }
}
