//! Starts the store's closing rounds (see `yadkv_storage_core::closed_ts::round`), and keeps its
//! timestamp floor durable.

use crate::LocalStore;
use crate::gc::GcState;
use std::time::Duration;
use yadkv_consensus::LogStore;
use yadkv_storage_core::closed_ts::round::{ClosingRound, Schedule, Scope};
use yadkv_storage_core::closed_ts::stamp_clock::TsoSample;
use yadkv_storage_core::raftstore::message::Input;
use yadkv_storage_core::region::wall_clock::Source;

/// The interval at which the floor follows the rounds of other stores, even without PD.
const FLOOR_INTERVAL: Duration = Duration::from_millis(500);

pub struct Rounds<'a> {
    pub store: &'a LocalStore,
    pub log: &'a LogStore,
    pub gc_state: &'a GcState,
}

impl Rounds<'_> {
    /// Runs until it is dropped, or until the floor cannot be written.
    pub async fn run(self) -> yadkv_engine::Result<()> {
        futures::future::try_join(self.start_rounds(), self.follow_floor()).await?;
        Ok(())
    }

    async fn start_rounds(&self) -> yadkv_engine::Result<()> {
        let pd = &self.store.pd;
        let mut schedule = Schedule::default();
        loop {
            let now = pd.now();
            let (scope, pause) = schedule.next(&self.store.dispatcher.store_state.demand, now);
            if let Some(scope) = scope {
                self.start_round(scope).await?;
            }
            pd.sleep_until(now.after(pause)).await;
        }
    }

    async fn follow_floor(&self) -> yadkv_engine::Result<()> {
        loop {
            self.store.pd.sleep(FLOOR_INTERVAL).await;
            self.persist_floor().await?;
        }
    }

    async fn start_round(&self, scope: Scope) -> yadkv_engine::Result<()> {
        let dispatcher = &self.store.dispatcher;
        let stamps = &dispatcher.store_state.stamps;
        let asked = self.store.pd.now();
        // The store's heartbeats already log an unreachable PD.
        let Ok(ts) = self.store.timestamp().await else {
            return Ok(());
        };
        let sample = TsoSample {
            ts,
            asked,
            received: self.store.pd.now(),
        };
        stamps.observe(sample, dispatcher.config.stale_max);
        let wall_clock = &dispatcher.store_state.wall_clock;
        wall_clock.observe(Source::Pd, ts.physical_ms(), sample.received);
        if !stamps.join_round(ts) {
            self.persist_floor().await?;
        }
        let round = ClosingRound {
            ts,
            safe_point: self.gc_state.safe_point(),
            scope,
        };
        self.store.host.offer(&|| Input::Close(round.clone()));
        Ok(())
    }

    async fn persist_floor(&self) -> yadkv_engine::Result<()> {
        let stamps = self.store.dispatcher.store_state.stamps.clone();
        let log = self.log.clone();
        if stamps.needs_bound()
            && let Some(written) = self
                .store
                .run_blocking(move || stamps.raise_bound(&log))
                .await
        {
            written?;
        }
        Ok(())
    }
}
