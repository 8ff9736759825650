//! Starts the store's closing rounds (see `yadkv_storage_core::closed_ts::round`), and keeps its
//! timestamp floor durable.

use super::Pd;
use crate::clock;
use crate::service::RequestHandler;

use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use yadkv_consensus::LogStore;
use yadkv_proto::yadkvpb::ReportResolvedResponse;
use yadkv_storage_core::closed_ts::round::{self, ClosingRound, Schedule, Scope};
use yadkv_storage_core::raftstore::message::Input;

/// The interval at which the floor follows the rounds of other stores, even without PD.
const FLOOR_INTERVAL: Duration = Duration::from_millis(500);

pub struct Rounds<'a> {
    pub pd: &'a Pd,
    pub handler: &'a RequestHandler,
    pub log: &'a LogStore,
    pub gc_state: watch::Receiver<ReportResolvedResponse>,
}

impl Rounds<'_> {
    /// Runs until it is dropped, or until the floor cannot be written.
    pub async fn run(self) -> yadkv_engine::Result<()> {
        let rounds = async {
            let mut schedule = Schedule::default();
            loop {
                let (scope, pause) =
                    schedule.next(self.handler.dispatcher.registry.demand(), clock::moment());
                let next = Instant::now() + pause;
                if let Some(scope) = scope {
                    self.start_round(scope).await?;
                }
                sleep_until(next).await;
            }
        };
        let floor = async {
            loop {
                sleep(FLOOR_INTERVAL).await;
                self.persist_floor().await?;
            }
        };
        tokio::select! {
            ended = rounds => ended,
            ended = floor => ended,
        }
    }

    async fn start_round(&self, scope: Scope) -> yadkv_engine::Result<()> {
        let dispatcher = &self.handler.dispatcher;
        let (stamps, asked) = (dispatcher.registry.stamps(), clock::moment());
        if stamps.floor() == 0
            && dispatcher.entry_level.load(Ordering::Relaxed) < round::ENTRY_LEVEL
        {
            return Ok(());
        }
        // The store's heartbeats already log an unreachable PD.
        let Ok(ts) = self.pd.timestamp(dispatcher).await else {
            return Ok(());
        };
        stamps.observe(ts, (asked, clock::moment()), dispatcher.config.stale_max);
        if !stamps.join_round(ts) {
            self.persist_floor().await?;
        }
        let round = ClosingRound {
            ts,
            safe_point: self.gc_state.borrow().safe_point,
            scope,
        };
        self.handler.router.offer(|| Input::Close(round.clone()));
        Ok(())
    }

    async fn persist_floor(&self) -> yadkv_engine::Result<()> {
        let (stamps, log) = (
            self.handler.dispatcher.registry.stamps().clone(),
            self.log.clone(),
        );
        if stamps.needs_bound()
            && let Ok(written) = tokio::task::spawn_blocking(move || stamps.raise_bound(&log)).await
        {
            written?;
        }
        Ok(())
    }
}
