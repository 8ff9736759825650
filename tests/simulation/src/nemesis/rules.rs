//! Sets and removes random placement rules in some seeds, like `ctl rule`.
//!
//! PD rejects rules that the stores cannot satisfy. The final placement is checked against
//! [`crate::check::rules`].

use crate::fault::Action;
use crate::fault::rule::{RULES, Wish};
use crate::world::World;
use bytes::Bytes;
use yadkv_proto::api::PdRequest;
use yadkv_proto::pdpb::RequestHeader;
use yadkv_proto::storagepb::{Place, Rule};
use yadkv_proto::yadkvpb::{RemoveRuleRequest, SetRuleRequest};

impl World {
    /// Changes a rule, and usually changes it again soon afterwards.
    pub(super) fn strike_rule(&mut self) {
        let rule = self.below(RULES.len() as u64) as usize;
        let wish = self.any_wish();
        self.at_once(Action::Rule(rule, wish));
        if self.chance(600) {
            let (later, wish) = (self.millis(200, 8000), self.any_wish());
            self.later(later, Action::Rule(rule, wish));
        }
    }

    fn any_wish(&self) -> Wish {
        let zone = self.below(3) as usize;
        match self.below(8) {
            0..=2 => Wish::Led(zone),
            3..=4 => Wish::Without(zone),
            5..=6 => Wish::Learner,
            _ => Wish::Nothing,
        }
    }

    /// Sends a rule change to the PD leader.
    pub(super) fn rule(&mut self, number: usize, wish: Wish) {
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
        match wish {
            Wish::Led(zone) => rule.leaders = zones(&|one| one == zone),
            Wish::Without(zone) => rule.stores = zones(&|one| one != zone),
            Wish::Learner => rule.learners = 1,
            Wish::Nothing => {}
        }
        self.pds[leader].ask(&self.scheduler, |cluster_id| {
            let header = Some(RequestHeader {
                cluster_id,
                ..RequestHeader::default()
            });
            match wish {
                Wish::Nothing => PdRequest::RemoveRule(RemoveRuleRequest {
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
