//! Sets and removes random placement rules in some seeds, like `ctl rule`.
//!
//! PD rejects rules that the stores cannot satisfy. The final placement is checked against
//! [`crate::check::rules`].

use crate::fault::Action;
use crate::fault::rule::{RULES, RuleSpec};
use crate::world::World;
use bytes::Bytes;
use yadkv_proto::api::PdRequest;
use yadkv_proto::pdpb::RequestHeader;
use yadkv_proto::storagepb::{Place, Rule};
use yadkv_proto::yadkvpb::{RemoveRuleRequest, SetRuleRequest};

impl World {
    /// Changes a rule, and usually changes it again soon afterwards.
    pub(super) fn inject_rule(&mut self) {
        let rule = self.below(RULES.len() as u64) as usize;
        let spec = self.any_rule_spec();
        self.at_once(Action::Rule(rule, spec));
        if self.chance(600) {
            let (later, spec) = (self.millis(200, 8000), self.any_rule_spec());
            self.later(later, Action::Rule(rule, spec));
        }
    }

    fn any_rule_spec(&self) -> RuleSpec {
        let zone = self.below(3) as usize;
        match self.below(8) {
            0..=2 => RuleSpec::LeadersIn(zone),
            3..=4 => RuleSpec::AvoidZone(zone),
            5..=6 => RuleSpec::Learner,
            _ => RuleSpec::Remove,
        }
    }

    /// Sends a rule change to the PD leader.
    pub(super) fn rule(&mut self, number: usize, spec: RuleSpec) {
        let Some(leader) = self.pd_leader() else {
            return;
        };
        let (name, start, end) = RULES[number];
        let mut rule = Rule {
            name: name.into(),
            start_key: Bytes::from_static(start),
            end_key: Bytes::from_static(end),
            ..Rule::default()
        };
        let zones = |fits: &dyn Fn(usize) -> bool| {
            let zones = (0..3).filter(|zone| fits(*zone));
            vec![Place {
                level: "zone".into(),
                values: zones.map(|zone| zone.to_string()).collect(),
            }]
        };
        match spec {
            RuleSpec::LeadersIn(zone) => rule.leaders = zones(&|one| one == zone),
            RuleSpec::AvoidZone(zone) => rule.stores = zones(&|one| one != zone),
            RuleSpec::Learner => rule.learners = 1,
            RuleSpec::Remove => {}
        }
        self.pds[leader].ask(&self.scheduler, |cluster_id| {
            let header = Some(RequestHeader {
                cluster_id,
                ..RequestHeader::default()
            });
            match spec {
                RuleSpec::Remove => PdRequest::RemoveRule(RemoveRuleRequest {
                    header,
                    name: name.into(),
                }),
                _ => PdRequest::SetRule(SetRuleRequest {
                    header,
                    rule: Some(rule),
                    anyway: false,
                }),
            }
        });
    }
}
