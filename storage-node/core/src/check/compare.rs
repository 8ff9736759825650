//! The leader's side of a consistency check.
//!
//! The first stage collects every replica's range digests. If they differ, the second collects
//! per-pair digests of the first differing range, to find the key. Each stage ignores replies to
//! the other one, and waits at most [`WAIT_MAX`].

use super::digest::{Part, Scope, first_difference};
use super::report::{Difference, Report};
use crate::respond::{Outcome, Responder};
use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_proto::id::{Index, PeerId, RegionId};
use yadkv_proto::metapb::{Peer, Region};
use yadkv_proto::time::Moment;

/// The reply timeout. A replica has to apply all earlier entries and scan the region.
pub const WAIT_MAX: Duration = Duration::from_secs(45);

/// A replica's digests, or the reason why it has none.
pub type Answer = Result<Vec<Part>, String>;

/// A consistency check that this peer coordinates.
pub struct Comparison {
    index: Index,
    since: Moment,
    caller: Option<Responder>,
    /// The descriptor at the check's index, once that is applied.
    region: Option<Region>,
    own: PeerId,
    answers: BTreeMap<PeerId, Answer>,
    stage: Stage,
}

enum Stage {
    /// Collecting range digests of the whole region.
    Whole,
    /// Collecting per-pair digests of one range. Holds the first stage's report.
    Pairs(Scope, Box<Report>),
}

/// The next step of a comparison.
#[derive(Debug)]
pub enum Next {
    Wait,
    /// Request per-pair digests of this range from these peers.
    List(Scope, Vec<Peer>),
    Over(Report),
}

impl Comparison {
    pub fn new(index: Index, own: PeerId, caller: Option<Responder>, now: Moment) -> Self {
        Self {
            index,
            since: now,
            caller,
            region: None,
            own,
            answers: BTreeMap::new(),
            stage: Stage::Whole,
        }
    }

    pub fn index(&self) -> Index {
        self.index
    }

    /// Returns whether the comparison is in its second stage.
    pub fn lists_pairs(&self) -> bool {
        matches!(self.stage, Stage::Pairs(..))
    }

    pub fn has_started(&self) -> bool {
        self.region.is_some()
    }

    /// Starts the first stage, after the local replica has applied the entry.
    pub fn start(&mut self, region: Region, now: Moment) {
        self.region = Some(region);
        self.since = now;
    }

    /// Records a reply. `is_pairs` tells the stage that it belongs to.
    pub fn answer(&mut self, from: PeerId, is_pairs: bool, answer: Answer, now: Moment) -> Next {
        if is_pairs == self.lists_pairs() {
            self.answers.entry(from).or_insert(answer);
        }
        self.advance(now)
    }

    /// Finishes the stage if all replicas have replied or the timeout has passed.
    pub fn advance(&mut self, now: Moment) -> Next {
        let Some(region) = &self.region else {
            return Next::Wait;
        };
        let asked = match &self.stage {
            Stage::Whole => &region.peers,
            Stage::Pairs(_, report) => &report.compared,
        };
        let missing = |peer: &Peer| !self.answers.contains_key(&PeerId(peer.id));
        if asked.iter().any(missing) && now.since(self.since) < WAIT_MAX {
            return Next::Wait;
        }
        let answers = std::mem::take(&mut self.answers);
        match std::mem::replace(&mut self.stage, Stage::Whole) {
            Stage::Whole => self.judge(answers, now),
            Stage::Pairs(scope, report) => Next::Over(locate(scope, *report, &answers)),
        }
    }

    /// Compares the range digests of the first stage.
    fn judge(&mut self, answers: BTreeMap<PeerId, Answer>, now: Moment) -> Next {
        let region = self.region.clone().unwrap_or_default();
        let (mut compared, mut silent) = (Vec::new(), Vec::new());
        let mut lists: Vec<(Peer, &[Part])> = Vec::new();
        for peer in region.peers {
            match answers.get(&PeerId(peer.id)) {
                Some(Ok(parts)) => {
                    compared.push(peer);
                    lists.push((peer, parts));
                }
                Some(Err(reason)) => silent.push((peer, reason.clone())),
                None => silent.push((peer, "no response before the timeout".into())),
            }
        }
        lists.sort_by_key(|(peer, _)| (peer.id != self.own.0, peer.id));
        let leads = lists.first().map_or(&[][..], |(_, parts)| *parts);
        let mut report = Report {
            region: RegionId(region.id),
            index: self.index,
            pairs: leads.iter().map(|part| part.pairs).sum(),
            compared,
            silent,
            difference: None,
        };
        let parts: Vec<_> = lists.iter().map(|(_, parts)| *parts).collect();
        let Some(scope) = first_difference(&parts) else {
            return Next::Over(report);
        };
        report.difference = Some(Difference {
            family: scope.family,
            key: scope.range.start.clone(),
            exact: false,
            groups: groups(&lists),
        });
        let asked = report.compared.clone();
        self.stage = Stage::Pairs(scope.clone(), Box::new(report));
        self.since = now;
        Next::List(scope, asked)
    }

    pub fn tell(mut self, report: &Report) {
        if let Some(caller) = self.caller.take() {
            caller.done(Outcome::Checked(Box::new(report.clone())));
        }
    }

    /// Cancels the check and returns its caller.
    pub fn abandon(mut self) -> Option<Responder> {
        self.caller.take()
    }
}

/// Groups the replicas with equal digests, in order of first appearance.
fn groups(lists: &[(Peer, &[Part])]) -> Vec<Vec<Peer>> {
    let mut groups: Vec<(&[Part], Vec<Peer>)> = Vec::new();
    for (peer, parts) in lists {
        match groups.iter_mut().find(|(same, _)| same == parts) {
            Some((_, peers)) => peers.push(*peer),
            None => groups.push((parts, vec![*peer])),
        }
    }
    groups.into_iter().map(|(_, peers)| peers).collect()
}

/// Adds the exact key to the report, if the per-pair digests reveal it.
fn locate(scope: Scope, mut report: Report, answers: &BTreeMap<PeerId, Answer>) -> Report {
    let lists = answers.values().filter_map(|answer| answer.as_deref().ok());
    let lists: Vec<&[Part]> = lists.collect();
    let place = first_difference(&lists).filter(|place| place.family == scope.family);
    if let (Some(place), Some(difference)) = (place, &mut report.difference) {
        difference.key = place.range.start;
        difference.exact = true;
    }
    report
}
