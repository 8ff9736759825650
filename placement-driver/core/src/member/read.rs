//! Linearizable reads through the leader lease, with ReadIndex as the fallback.
//!
//! The leader computes a response from applied state and holds it. The next round brings a later
//! clock reading, and the response is sent if the lease covers that reading. Checking the lease
//! first would be unsafe, because a pause between the check and the read could outlast the lease.
//!
//! Without a lease, the read is executed again after a ReadIndex round trip. At most [`PARKED_MAX`]
//! reads wait for one, each for at most 1.5 s. See also "Safety hazards" in the manual.

use super::call::{Answer, Call, Refusal};
use super::leadership::Office;
use super::{Leadership, Member, PARKED_MAX, gc};
use crate::schedule::View;
use crate::schedule::explain::why;
use crate::service::query::overview::{self, Evenness, GcOverview, Overview, RuleOverview};
use crate::service::query::{self, Known};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use yadkv_consensus::{ReadReady, ReadToken};
use yadkv_proto::id::Index;
use yadkv_proto::time::{Moment, Now};

pub(super) struct Wish {
    pub(super) call: Call,
    pub(super) count: u64,
    pub(super) deadline: Moment,
}

#[derive(Default)]
pub(super) struct Reading {
    held: Vec<(Call, Answer)>,
    pub(super) held_stamps: Vec<(Wish, Answer)>,
    pub(super) wishes: VecDeque<Wish>,
    asking: BTreeMap<ReadToken, (Vec<Call>, Moment)>,
    confirmed: Vec<(Index, Vec<Call>)>,
    asking_calls: usize,
}

impl Reading {
    pub(super) fn has_held(&self) -> bool {
        !self.held.is_empty() || !self.held_stamps.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.wishes.len() + self.asking_calls
    }

    pub(super) fn refuse_all(&mut self, refusal: &Refusal) {
        let all = std::mem::take(self);
        let held = all.held.into_iter().map(|(call, _)| call);
        let stamps = all.held_stamps.into_iter().map(|(wish, _)| wish.call);
        let wishes = all.wishes.into_iter().map(|wish| wish.call);
        let asking = all.asking.into_values().flat_map(|(calls, _)| calls);
        let confirmed = all.confirmed.into_iter().flat_map(|(_, calls)| calls);
        for call in held
            .chain(stamps)
            .chain(wishes)
            .chain(asking)
            .chain(confirmed)
        {
            call.refuse(refusal.clone());
        }
    }
}

impl Member {
    pub(super) fn hold_read(&mut self, call: Call, now: Now) {
        match self.make_answer(&call, now) {
            Some(answer) => self.reading.held.push((call, answer)),
            None => call.refuse(Refusal::Unavailable("the leader left office")),
        }
    }

    pub(super) fn covers(&self, moment: Moment) -> bool {
        self.node.lease().is_some_and(|until| moment < until)
    }

    // ANCHOR: release
    pub(super) fn release(&mut self, now: Now) {
        if !self.reading.has_held() {
            return;
        }
        let covered = matches!(self.leadership, Leadership::Leader(_)) && self.covers(now.moment);
        let held = std::mem::take(&mut self.reading.held);
        let stamps = std::mem::take(&mut self.reading.held_stamps);
        if covered {
            for (call, answer) in held {
                call.answer(answer);
            }
            for (wish, answer) in stamps {
                wish.call.answer(answer);
            }
            return;
        }
        for (wish, _) in stamps.into_iter().rev() {
            self.reading.wishes.push_front(wish);
        }
        self.ask(held.into_iter().map(|(call, _)| call).collect(), now);
    }
    // ANCHOR_END: release

    fn ask(&mut self, calls: Vec<Call>, now: Now) {
        if calls.is_empty() {
            return;
        }
        let full = self.reading.asking_calls + calls.len() > PARKED_MAX;
        match self.node.read_index(now.moment) {
            Ok(token) if !full => {
                self.reading.asking_calls += calls.len();
                self.reading
                    .asking
                    .insert(token, (calls, Self::deadline(now)));
            }
            _ => {
                for call in calls {
                    call.refuse(Refusal::Unavailable(
                        "the leader has no lease and cannot ask the others",
                    ));
                }
            }
        }
    }

    pub(super) fn answer_reads(&mut self, ready: Vec<ReadReady>, lost: &[ReadToken], now: Now) {
        for token in lost {
            for call in self.take_asking(*token) {
                call.refuse(Refusal::Unavailable("leadership was lost"));
            }
        }
        for read in ready {
            let calls = self.take_asking(read.token);
            if !calls.is_empty() {
                self.reading.asking_calls += calls.len();
                self.reading.confirmed.push((read.index, calls));
            }
        }
        let applied = self.cluster.applied().0;
        let confirmed = std::mem::take(&mut self.reading.confirmed);
        for (index, calls) in confirmed {
            if index > applied {
                self.reading.confirmed.push((index, calls));
                continue;
            }
            self.reading.asking_calls -= calls.len();
            for call in calls {
                match self.make_answer(&call, now) {
                    Some(answer) => call.answer(answer),
                    None => call.refuse(Refusal::Unavailable("the leader left office")),
                }
            }
        }
    }

    fn take_asking(&mut self, token: ReadToken) -> Vec<Call> {
        let (calls, _) = self.reading.asking.remove(&token).unwrap_or_default();
        self.reading.asking_calls -= calls.len();
        calls
    }

    pub(super) fn expire_reading(&mut self, now: Now) {
        let overdue: Vec<_> = (self.reading.asking.iter())
            .filter(|(_, (_, deadline))| now.moment >= *deadline)
            .map(|(token, _)| *token)
            .collect();
        for token in overdue {
            for call in self.take_asking(token) {
                call.refuse(Refusal::Unavailable(
                    "the other members did not answer in time",
                ));
            }
        }
        while self
            .reading
            .wishes
            .front()
            .is_some_and(|wish| now.moment >= wish.deadline)
        {
            if let Some(wish) = self.reading.wishes.pop_front() {
                wish.call.refuse(Refusal::Unavailable(
                    "no timestamp in time: no lease, or no higher bound",
                ));
            }
        }
    }

    fn judge<T>(&self, office: &Office, now: Now, look: impl FnOnce(&View<'_>) -> T) -> T {
        let config = &self.config.schedule;
        let stores = office.stores(&self.cluster, config, now.moment);
        look(&View::new(office.known(&self.cluster, &stores, config)))
    }

    fn make_answer(&self, call: &Call, now: Now) -> Option<Answer> {
        let Leadership::Leader(office) = &self.leadership else {
            return None;
        };
        let known = Known {
            cluster: &self.cluster,
            reports: &office.reports,
            now: now.moment,
            wall_ms: now.wall_ms,
        };
        match call {
            Call::Pd(request, _) => {
                query::read(&known, request).map(|response| Answer::Pd(Box::new(response)))
            }
            Call::Order(..) => None,
            Call::Why(id, _) => {
                let mut why = self.judge(office, now, |view| why(view, *id, now.moment));
                if let Some(why) = &mut why {
                    let parted = &office.scheduling.parted;
                    why.whole = parted.whole(self.cluster.regions(), *id, now.moment);
                }
                Some(Answer::Why(Box::new(why)))
            }
            Call::Regions(from, _) => {
                let ledger = &office.scheduling.ledger;
                let regions = match self.cluster.rules().is_empty() {
                    true => overview::regions(&known, ledger, None, from),
                    false => self.judge(office, now, |view| {
                        overview::regions(&known, ledger, Some(view), from)
                    }),
                };
                Some(Answer::Regions(regions))
            }
            Call::Overview(_) => {
                let leaving = |id| office.scheduling.leaving.get(&id).copied();
                let (stores, evenness) = self.judge(office, now, |view| {
                    let stores = overview::stores(&known, view, leaving);
                    (stores, Evenness::of(view))
                });
                let rules = self.cluster.rules().values();
                let operators = office.operators.running();
                let operators = operators.chain(office.operators.ended());
                let (slowest, resolved) = office.gc.resolved();
                let gc = GcOverview {
                    safe_point: self.cluster.safe_point(),
                    age: gc::age(self.cluster.safe_point(), now),
                    life: self.config.gc.life,
                    resolved: (resolved, Bytes::copy_from_slice(slowest)),
                    barriers: query::gc::barriers(&known),
                    garbage: office.gc.garbage(),
                };
                Some(Answer::Overview(Box::new(Overview {
                    gc,
                    cluster_id: self.cluster.id().unwrap_or_default(),
                    leader: self.config.member,
                    members: self.config.members.clone(),
                    stores,
                    evenness,
                    waits: office.waits.longest(now.moment),
                    deadlocks: office.waits.deadlocks(now.moment),
                    rules: rules.cloned().map(RuleOverview::new).collect(),
                    stuck: office.scheduling.stuck.clone(),
                    region_count: self.cluster.regions().len(),
                    regions: Vec::new(),
                    replicas: self.config.schedule.replicas,
                    levels: self.config.schedule.levels.clone(),
                    operators: operators.cloned().collect(),
                    ended: office.operators.counts(),
                    tso_bound_ms: self.cluster.tso_bound_ms(),
                    v1_owner: self.cluster.v1_owner(),
                })))
            }
        }
    }
}
