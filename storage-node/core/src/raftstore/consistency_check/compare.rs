//! The leader's side of a consistency check.
//!
//! The first stage collects every replica's range digests. If they differ, the second collects
//! per-pair digests of the first differing range, to find the key. Each stage ignores replies to
//! the other one, and waits at most [`WAIT_MAX`].

use super::digest::{Digest, Scope, first_difference};
use super::report::{Difference, Report};
use crate::request::responder::{Outcome, Responder};
use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_proto::id::{Index, PeerId, RegionId};
use yadkv_proto::metapb::{Peer, Region};
use yadkv_proto::time::Moment;

/// The reply timeout. A replica has to apply all earlier entries and scan the region.
pub const WAIT_MAX: Duration = Duration::from_secs(45);

/// A replica's digests, or the reason why it has none.
pub type DigestReply = Result<Vec<Digest>, String>;

/// A consistency check that this peer coordinates.
pub struct Comparison {
    index: Index,
    since: Moment,
    caller: Option<Responder>,
    /// The descriptor at the check's index, once that is applied.
    region: Option<Region>,
    own: PeerId,
    replies: BTreeMap<PeerId, DigestReply>,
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
    Done(Report),
}

impl Comparison {
    pub fn new(index: Index, own: PeerId, caller: Option<Responder>, now: Moment) -> Self {
        Self {
            index,
            since: now,
            caller,
            region: None,
            own,
            replies: BTreeMap::new(),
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
    pub fn on_reply(
        &mut self,
        from: PeerId,
        is_pairs: bool,
        reply: DigestReply,
        now: Moment,
    ) -> Next {
        if is_pairs == self.lists_pairs() {
            self.replies.entry(from).or_insert(reply);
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
        let missing = |peer: &Peer| !self.replies.contains_key(&PeerId(peer.id));
        if asked.iter().any(missing) && now.since(self.since) < WAIT_MAX {
            return Next::Wait;
        }
        let replies = std::mem::take(&mut self.replies);
        match std::mem::replace(&mut self.stage, Stage::Whole) {
            Stage::Whole => self.compare_ranges(replies, now),
            Stage::Pairs(scope, report) => Next::Done(locate(scope, *report, &replies)),
        }
    }

    /// Compares the range digests of the first stage.
    fn compare_ranges(&mut self, replies: BTreeMap<PeerId, DigestReply>, now: Moment) -> Next {
        let region = self.region.clone().unwrap_or_default();
        let mut compared = Vec::new();
        let mut unresponsive = Vec::new();
        let mut lists: Vec<(Peer, &[Digest])> = Vec::new();
        for peer in region.peers {
            match replies.get(&PeerId(peer.id)) {
                Some(Ok(digests)) => {
                    compared.push(peer);
                    lists.push((peer, digests));
                }
                Some(Err(reason)) => unresponsive.push((peer, reason.clone())),
                None => unresponsive.push((peer, "no response before the timeout".into())),
            }
        }
        lists.sort_by_key(|(peer, _)| (peer.id != self.own.0, peer.id));
        let leader_digests = lists.first().map_or(&[][..], |(_, digests)| *digests);
        let mut report = Report {
            region: RegionId(region.id),
            index: self.index,
            pairs: leader_digests.iter().map(|digest| digest.pairs).sum(),
            compared,
            unresponsive,
            difference: None,
        };
        let digests: Vec<_> = lists.iter().map(|(_, digests)| *digests).collect();
        let Some(scope) = first_difference(&digests) else {
            return Next::Done(report);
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

    pub fn respond(mut self, report: &Report) {
        if let Some(caller) = self.caller.take() {
            caller.done(Outcome::Checked(Box::new(report.clone().into_response())));
        }
    }

    /// Cancels the check and returns its caller.
    pub fn abandon(mut self) -> Option<Responder> {
        self.caller.take()
    }
}

/// Groups the replicas with equal digests, in order of first appearance.
fn groups(lists: &[(Peer, &[Digest])]) -> Vec<Vec<Peer>> {
    let mut groups: Vec<(&[Digest], Vec<Peer>)> = Vec::new();
    for (peer, digests) in lists {
        match groups.iter_mut().find(|(same, _)| same == digests) {
            Some((_, peers)) => peers.push(*peer),
            None => groups.push((digests, vec![*peer])),
        }
    }
    groups.into_iter().map(|(_, peers)| peers).collect()
}

/// Adds the exact key to the report, if the per-pair digests reveal it.
fn locate(scope: Scope, mut report: Report, replies: &BTreeMap<PeerId, DigestReply>) -> Report {
    let lists = replies.values().filter_map(|reply| reply.as_deref().ok());
    let lists: Vec<&[Digest]> = lists.collect();
    let differing = first_difference(&lists).filter(|differing| differing.family == scope.family);
    if let (Some(differing), Some(difference)) = (differing, &mut report.difference) {
        difference.key = differing.range.start;
        difference.exact = true;
    }
    report
}
