//! The one deadline of a request, and the time for which it may wait for admission.
//!
//! A client states a duration, because the clocks of two machines differ. It counts from the arrival of the request's last
//! byte, so a slow link takes nothing from it.
//!
//! ```text
//! arrival ── waits for admission ──┬── runs ─────────────────────────────── deadline
//!                                  └ refused here, once its patience ends   no work starts after this
//! ```

use super::describe;
use crate::planted::{self, Planted};
use std::time::Duration;
use yadkv_fair::{Claim, ClientId, Priority};
use yadkv_proto::api::StoreRequest;
use yadkv_proto::kvrpcpb::CommandPri;
use yadkv_proto::overload::{self, PATIENCE_MAX};
use yadkv_proto::time::Moment;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Urgency {
    pub deadline: Moment,
    pub patience: Duration,
    pub priority: Priority,
    /// True for a part of the SDK's backlog, which is better refused than allowed to hold up its stream.
    pub is_backlog: bool,
}

impl Urgency {
    /// The urgency of work that is never dropped.
    pub const NONE: Self = Self {
        deadline: Moment(u64::MAX),
        patience: Duration::MAX,
        priority: Priority::Normal,
        is_backlog: false,
    };

    /// Takes the shortest of the SDK's timeout, client-go's, and that of the gRPC call.
    pub fn of(request: &StoreRequest, call_timeout: Option<Duration>, arrived: Moment) -> Self {
        let Some((_, context)) = describe(request) else {
            return Self::NONE;
        };
        if planted::is(Planted::DeadlineIgnored) {
            return Self::NONE;
        }
        if request.frees_resources() {
            return Self {
                patience: PATIENCE_MAX,
                priority: Priority::High,
                ..Self::NONE
            };
        }
        let timeout = limit(context.timeout_ms.into())
            .min(limit(context.max_execution_duration_ms))
            .min(call_timeout.unwrap_or(Duration::MAX));
        let patience = limit(context.busy_threshold_ms.into()).min(overload::patience(timeout));
        Self {
            deadline: arrived.after(timeout),
            patience,
            is_backlog: context.priority() == CommandPri::Low && context.busy_threshold_ms > 0,
            priority: match context.priority() {
                CommandPri::High => Priority::High,
                // What client-go sends again after an overload must not hold up its new calls.
                CommandPri::Normal if context.is_retry_request => Priority::Low,
                CommandPri::Normal => Priority::Normal,
                CommandPri::Low => Priority::Low,
            },
        }
    }

    /// Returns the time at which a wait for admission that begins at `now` ends.
    pub fn refuse_at(&self, now: Moment) -> Moment {
        now.after(self.patience).min(self.deadline)
    }

    /// Returns the place in a queue that the request joins at `now`.
    pub fn claim(&self, client: ClientId, cost: u64, now: Moment) -> Claim {
        Claim {
            client,
            priority: self.priority,
            cost,
            refuse_at: self.refuse_at(now),
        }
    }
}

/// Converts a field in which 0 means no limit.
fn limit(ms: u64) -> Duration {
    if ms == 0 {
        Duration::MAX
    } else {
        Duration::from_millis(ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use yadkv_proto::kvrpcpb::{CommitRequest, Context, RawGetRequest};

    fn context(timeout_ms: u32, max_execution_duration_ms: u64) -> Option<Box<Context>> {
        Some(Box::new(Context {
            timeout_ms,
            max_execution_duration_ms,
            ..Context::default()
        }))
    }

    #[test]
    fn the_shortest_timeout_counts_and_a_commit_has_none() {
        let ms = Duration::from_millis;
        let of_get = |context, call_timeout| {
            let get = RawGetRequest {
                context,
                ..Default::default()
            };
            let urgency = Urgency::of(&get.into(), call_timeout, Moment(0));
            (urgency.deadline.since(Moment(0)), urgency.patience)
        };
        assert_eq!(of_get(context(1000, 0), None), (ms(1000), ms(500)));
        assert_eq!(of_get(context(0, 20_000), None), (ms(20_000), ms(1000)));
        assert_eq!(
            of_get(context(0, 20_000), Some(ms(200))),
            (ms(200), ms(100))
        );
        assert_eq!(of_get(context(0, u64::MAX), None).1, ms(1000));

        let commit = CommitRequest {
            context: context(2000, 0),
            ..Default::default()
        };
        let urgency = Urgency::of(&commit.into(), None, Moment(0));
        assert_eq!(urgency.deadline, Urgency::NONE.deadline);
        assert_eq!(urgency.priority, Priority::High);
    }
}
