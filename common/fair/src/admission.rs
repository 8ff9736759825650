//! The requests that wait for a part of a server, such as its scan threads.
//!
//! Its owner [pops](Admission::pop) a request whenever that part has room. Connections are served at the same rate, by
//! cost. A request that is still waiting at its [`Claim::refuse_at`] is refused, so the time in the queue decides, and not
//! its length. Under overload, each connection thus loses what it sends beyond its share:
//!
//! ```text
//! capacity 100/s     A sends 20/s     B sends 300/s     C sends 1,000/s
//! served             20/s, at once    40/s              40/s
//! ```

use crate::client::ClientId;
use crate::queue::{FairQueue, Priority};
use yadkv_proto::time::Moment;

/// A request's place in an [`Admission`].
#[derive(Clone, Copy, Debug)]
pub struct Claim {
    pub client: ClientId,
    pub priority: Priority,
    pub cost: u64,
    pub refuse_at: Moment,
}

#[derive(Debug)]
pub struct Admission<T> {
    waiting: FairQueue<(Claim, T)>,
    /// Beyond this, the last request of the connection with the largest backlog is refused.
    waiting_max: usize,
    /// The requests whose refusal the owner has yet to send.
    refused: Vec<T>,
}

impl<T> Admission<T> {
    pub fn new(waiting_max: usize) -> Self {
        Self {
            waiting: FairQueue::default(),
            waiting_max,
            refused: Vec::new(),
        }
    }

    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub fn has_requests_of(&self, client: ClientId) -> bool {
        self.waiting.has_items_of(client)
    }

    pub fn push(&mut self, claim: Claim, request: T) {
        self.waiting
            .push_with(claim.client, claim.priority, claim.cost, (claim, request));
        if self.waiting.len() > self.waiting_max {
            let displaced = self.waiting.displace();
            self.refused.extend(displaced.map(|(_, request)| request));
        }
    }

    /// Returns the next request that may start, and refuses the overdue ones before it.
    pub fn pop(
        &mut self,
        now: Moment,
        mut may_start: impl FnMut(&Claim, &T) -> bool,
    ) -> Option<(Claim, T)> {
        let is_overdue = |(claim, _): &(Claim, T)| claim.refuse_at <= now;
        loop {
            let client = self
                .waiting
                .first_where(|_, next| is_overdue(next) || may_start(&next.0, &next.1))?;
            match self.waiting.withdraw(client, is_overdue) {
                Some((_, request)) => self.refused.push(request),
                None => return self.waiting.serve(client),
            }
        }
    }

    /// Refuses all overdue requests. The owner calls this regularly, because nothing is popped during a stall.
    pub fn expire(&mut self, now: Moment) {
        let overdue = self.waiting.retain(|(claim, _)| now < claim.refuse_at);
        self.refused
            .extend(overdue.into_iter().map(|(_, request)| request));
    }

    /// Returns the refused requests. The owner calls this after every other change.
    pub fn take_refused(&mut self) -> Vec<T> {
        std::mem::take(&mut self.refused)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn at(ms: u64) -> Moment {
        Moment(0).after(Duration::from_millis(ms))
    }

    fn claim(client: u64, refuse_at: Moment) -> Claim {
        Claim {
            client: ClientId(client),
            priority: Priority::Normal,
            cost: 1000,
            refuse_at,
        }
    }

    #[test]
    fn each_connection_loses_only_what_it_sends_beyond_its_share() {
        let mut admission = Admission::new(10_000);
        let mut served = [0_u32; 3];
        let mut refused = [0_u32; 3];
        for ms in 0..10_000 {
            for (client, interval_ms) in [50, 3, 1].into_iter().enumerate() {
                if ms % interval_ms == 0 {
                    admission.push(claim(client as u64, at(ms + 250)), client);
                }
            }
            if ms % 10 == 0
                && let Some((_, client)) = admission.pop(at(ms), |_, _| true)
            {
                served[client] += 1;
            }
            for client in admission.take_refused() {
                refused[client] += 1;
            }
        }
        assert_eq!((served[0], refused[0]), (200, 0));
        assert!(served[1].abs_diff(400) <= 2, "{served:?}");
        assert!(served[2].abs_diff(400) <= 2, "{served:?}");
        assert!(admission.len() < 400, "nothing waits for long");
    }

    #[test]
    fn a_stalled_or_full_queue_refuses_too() {
        let mut admission = Admission::new(2);
        admission.push(claim(1, at(200)), "patient");
        admission.push(claim(1, at(100)), "hasty");
        admission.push(claim(1, at(300)), "too many");
        assert_eq!(admission.take_refused(), ["too many"]);
        admission.expire(at(100));
        assert_eq!(admission.take_refused(), ["hasty"]);
        assert_eq!(admission.len(), 1);
    }
}
