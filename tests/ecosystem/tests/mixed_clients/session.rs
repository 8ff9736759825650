//! A session runs random transactions through one client, and kills and replaces that client from time to time.

use crate::mixed_clients::clients::Client;
use crate::mixed_clients::coverage::Event;
use crate::mixed_clients::history::{Outcome, TxnId};
use crate::mixed_clients::run::{CALL_LIMIT, Phase, Run, StopOnExit, block_on, within};
use crate::mixed_clients::transaction::{Attempt, Kill};
use crate::mixed_clients::workload::Plan;
use std::time::{Duration, Instant};
use tokio::time::sleep;
use yadkv_test_kit::random::Random;

/// The range of a client's lifetime in milliseconds. Each death blocks some keys for a lock TTL.
const LIFETIME_MS: (u64, u64) = (3000, 12_000);

struct Session<'a> {
    run: &'a Run,
    number: u64,
    random: Random,
    /// The duration of the latest commit. Kills and cancellations are timed by it, so that they hit on any machine.
    commit_time: Duration,
}

/// Runs transactions until the run stops.
pub(crate) fn run_session<C: Client>(run: &Run, number: u64) {
    let _stop = StopOnExit(run);
    let mut session = Session {
        run,
        number,
        random: Random::derived(run.seed, number),
        commit_time: Duration::from_millis(10),
    };
    while !run.is_stopped() {
        block_on(session.run_until_killed::<C>());
    }
}

impl Session<'_> {
    async fn run_until_killed<C: Client>(&mut self) {
        let mut client = within(CALL_LIMIT, "connect", C::connect(&self.run.target)).await;
        let death = Instant::now() + self.random.millis(LIFETIME_MS.0, LIFETIME_MS.1);
        let kill = self.choose_kill::<C>();
        while let Some((id, acknowledged)) = self.wait_for_turn().await {
            let plan = Plan::draw(&mut self.random, self.run.current_group());
            let mut attempt = Attempt::new(self.run, &mut client, &mut self.random, id, plan);
            attempt.record.acknowledged_before = acknowledged;
            attempt.commit_time = self.commit_time;
            attempt.kill = Some(kill).filter(|_| Instant::now() >= death);
            let has_begun = attempt.begin().await;
            if has_begun {
                let start_ts = attempt.record.start_ts;
                self.run.state().open.insert(self.number, start_ts);
                attempt.execute().await;
            }
            self.commit_time = attempt.commit_time;
            {
                let mut state = self.run.state();
                state.open.remove(&self.number);
                if let Outcome::Committed(commit_ts) = attempt.record.outcome {
                    state.acknowledged = state.acknowledged.max(commit_ts);
                }
                if has_begun {
                    state.history.transactions.insert(id, attempt.record);
                }
            }
            if attempt.is_killed {
                return;
            }
            sleep(self.random.millis(0, 20)).await;
        }
    }

    fn choose_kill<C: Client>(&mut self) -> Kill {
        let event = Event::KilledHoldingLocks(C::KIND);
        let is_missing = !self.run.state().coverage.has(event);
        if self.random.chance(if is_missing { 600 } else { 200 }) {
            Kill::HoldingLocks
        } else {
            Kill::InCommit
        }
    }

    /// Waits out a pause and registers a transaction. Returns its id and the highest acknowledged commit timestamp.
    async fn wait_for_turn(&self) -> Option<(TxnId, u64)> {
        loop {
            {
                let state = &mut *self.run.state();
                match state.phase {
                    Phase::Stopped => return None,
                    Phase::Paused => {}
                    Phase::Working => {
                        state.last_txn_id += 1;
                        state.open.insert(self.number, state.acknowledged);
                        return Some((state.last_txn_id, state.acknowledged));
                    }
                }
            }
            sleep(Duration::from_millis(50)).await;
        }
    }
}
