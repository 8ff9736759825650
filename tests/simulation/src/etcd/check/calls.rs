//! Checks that the calls are linearizable, in the order that the log gives.
//!
//! Each answered call gets the earliest point at which the model gives its answer, but none before a point that anybody
//! had seen when it started. The earliest point leaves the most room for later calls, so no search is needed. A
//! serializable read must respect only what its own front has shown.
//!
//! A call that changes something must be the log's next step there, and no other call can be that step too. The remaining
//! steps must be expiries, or each the effect of a different undetermined call.

use super::compactions::COMPACTED;
use super::model::{Step, Timeline};
use crate::etcd::history::{Answer, Call, History, Request, ServerId, Tick};
use std::collections::{BTreeMap, BTreeSet};

/// The place of the calls in the timeline.
pub(super) struct Order<'a> {
    pub(super) answered: Vec<Placed<'a>>,
    /// The steps that revoke a lease without a request.
    pub(super) expiries: BTreeSet<usize>,
    /// The number of undetermined calls that have taken effect.
    pub(super) took_effect: usize,
}

pub(super) struct Placed<'a> {
    pub(super) call: &'a Call,
    /// The point after the call or, if it is undetermined, the earliest point before it.
    pub(super) point: usize,
}

/// A front has shown a point to a client.
struct Sighting {
    /// A renewal has the leader's point, but shows only the revision that its own front has.
    server: Option<ServerId>,
    point: usize,
}

/// The points that clients have seen, as time passes.
#[derive(Default)]
struct Seen {
    later: BTreeMap<Tick, Sighting>,
    anywhere: usize,
    by_server: BTreeMap<ServerId, usize>,
}

impl Seen {
    /// Returns the earliest point that a call may have. Calls must come in the order of their starts.
    fn floor(&mut self, call: &Call) -> usize {
        while let Some(first) = self.later.first_entry()
            && *first.key() < call.started
        {
            let Sighting { server, point } = first.remove();
            self.anywhere = self.anywhere.max(point);
            if let Some(server) = server {
                let on_server = self.by_server.entry(server).or_default();
                *on_server = point.max(*on_server);
            }
        }
        if call.request.is_serializable() {
            self.by_server.get(&call.server).copied().unwrap_or(0)
        } else {
            self.anywhere
        }
    }
}

pub(super) fn check<'a>(timeline: &Timeline, history: &'a History) -> Result<Order<'a>, String> {
    let mut seen = Seen::default();
    for stream in &history.streams {
        for received in &stream.received {
            let revision = received.response.header.unwrap_or_default().revision;
            let sighting = Sighting {
                server: Some(stream.server),
                point: timeline.first_point(revision),
            };
            seen.later.insert(received.tick, sighting);
        }
    }
    let mut checker = Checker {
        timeline,
        unexplained: (0..timeline.steps.len()).collect(),
    };
    let mut answered = Vec::new();
    let mut undetermined = Vec::new();
    for call in &history.calls {
        let floor = seen.floor(call);
        let Some(end) = &call.end else {
            undetermined.push(Placed { call, point: floor });
            continue;
        };
        // The model has no compactions, and another check decides on this error.
        if end.answer.as_ref().is_err_and(|error| error == COMPACTED) {
            continue;
        }
        let Some(point) = checker.place(call, &end.answer, floor) else {
            return Err(checker.describe_failure(call, &end.answer, floor));
        };
        let server = (!matches!(call.request, Request::KeepAlive { .. })).then_some(call.server);
        seen.later.insert(end.tick, Sighting { server, point });
        answered.push(Placed { call, point });
    }
    let took_effect = checker.explain_the_rest(&undetermined)?;
    Ok(Order {
        answered,
        expiries: checker.unexplained,
        took_effect,
    })
}

struct Checker<'a> {
    timeline: &'a Timeline,
    /// The steps that belong to no call yet.
    unexplained: BTreeSet<usize>,
}

impl Checker<'_> {
    /// Returns the point after a call, and gives the call its step.
    fn place(&mut self, call: &Call, answer: &Answer, floor: usize) -> Option<usize> {
        let timeline = self.timeline;
        let mut points = floor..timeline.states.len();
        if let Ok(response) = answer {
            points.start = floor.max(timeline.first_point(response.revision - 1));
            points.end = timeline.first_point(response.revision + 1);
        }
        for point in points {
            let evaluated = timeline.evaluate(point, &call.request);
            if evaluated.answer != *answer {
                continue;
            }
            let Some(step) = evaluated.step else {
                return Some(point);
            };
            if self.is_in_log(call, point, &step) && self.unexplained.remove(&point) {
                return Some(point + 1);
            }
        }
        None
    }

    /// Returns whether the log has a call's step at a point, and did not have it before the call.
    fn is_in_log(&self, call: &Call, point: usize, step: &Step) -> bool {
        self.timeline.steps.get(point) == Some(step)
            && self.timeline.committed_by[point] >= call.started_at
    }

    fn describe_failure(&mut self, call: &Call, answer: &Answer, floor: usize) -> String {
        let timeline = self.timeline;
        let floor = floor.min(timeline.steps.len());
        let what = format!(
            "{:?} on {:?} at {} ms returns {answer:?}",
            call.request,
            call.server,
            call.started_at / 1_000_000
        );
        if self.place(call, answer, 0).is_some() {
            let revision = timeline.states[floor].revision;
            return format!("not linearizable: {what}, although revision {revision} was seen");
        }
        let point = match answer {
            Ok(response) => timeline.first_point(response.revision + 1).max(1) - 1,
            Err(_) => floor,
        };
        let state = &timeline.states[point];
        format!("a response differs from the model: {what}, and the model has {state:?}")
    }

    /// Leaves only expiries unexplained, and returns the number of steps that undetermined calls explain.
    fn explain_the_rest(&mut self, undetermined: &[Placed<'_>]) -> Result<usize, String> {
        let mut matching = Matching::default();
        for &point in &self.unexplained {
            let mut causes = Vec::new();
            for (number, one) in undetermined.iter().enumerate() {
                if one.point <= point
                    && let Some(step) = self.timeline.evaluate(point, &one.call.request).step
                    && self.is_in_log(one.call, point, &step)
                {
                    causes.push(number);
                }
            }
            matching.causes.insert(point, causes);
            let step = &self.timeline.steps[point];
            let has_cause = matching.assign(point, &mut BTreeSet::new());
            if !has_cause && !matches!(step, Step::Revocation { .. }) {
                return Err(format!(
                    "no call explains {step:?}: a failed write is visible, or a write has happened twice"
                ));
            }
        }
        for point in matching.step_of_call.values() {
            self.unexplained.remove(point);
        }
        Ok(matching.step_of_call.len())
    }
}

/// Gives each step a call of its own. Values are unique, but several deletions can have the same effect.
#[derive(Default)]
struct Matching {
    /// The calls that could have caused each step.
    causes: BTreeMap<usize, Vec<usize>>,
    step_of_call: BTreeMap<usize, usize>,
}

impl Matching {
    /// Finds a call that is free, or whose step can move to another call.
    fn assign(&mut self, step: usize, tried: &mut BTreeSet<usize>) -> bool {
        for call in self.causes[&step].clone() {
            if !tried.insert(call) {
                continue;
            }
            let rival = self.step_of_call.get(&call).copied();
            if rival.is_none_or(|rival| self.assign(rival, tried)) {
                self.step_of_call.insert(call, step);
                return true;
            }
        }
        false
    }
}
