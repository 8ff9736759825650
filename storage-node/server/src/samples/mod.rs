//! Keeps individual data requests for operators: the slow ones, and a sample that shows the hottest keys.
//!
//! Keys are user data. Only an admin sees them, and nobody does while PD runs with `--redact`. Whoever reads the log
//! is unknown, so it has no keys under enforcement.

mod finished;
mod hot_keys;
mod key;
mod slow;

pub use finished::Finished;
pub use key::KeyView;

use crate::clock;
use hot_keys::HotKeys;
use slow::{SLOW, SlowRequests};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use yadkv_access::Table;
use yadkv_access_server::Gate;
use yadkv_admin_api::activity::{HotKey, SlowRequest};
use yadkv_proto::accesspb::Mode;
use yadkv_proto::time::Moment;

/// The least time between two log lines about slow requests.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub struct Samples {
    slow: SlowRequests,
    hot_keys: HotKeys,
    /// False until PD has said that it does not redact keys.
    pd_shows_keys: AtomicBool,
}

impl Samples {
    pub fn record(&self, request: &Finished<'_>) {
        if request.times.total() >= SLOW {
            self.slow.add(request);
        }
        // The client repeats a rejected request, which would then count twice.
        if request.error.is_none() && self.hot_keys.is_sampled(request.at) {
            self.hot_keys.add(request);
        }
    }

    pub fn set_pd_shows_keys(&self, shows_keys: bool) {
        self.pd_shows_keys.store(shows_keys, Ordering::Relaxed);
    }

    pub fn pd_shows_keys(&self) -> bool {
        self.pd_shows_keys.load(Ordering::Relaxed)
    }

    pub fn view<'a>(&self, table: &'a Table, may_see_keys: bool) -> KeyView<'a> {
        KeyView {
            table,
            shows_keys: may_see_keys && self.pd_shows_keys(),
        }
    }

    /// Returns the slow requests, newest first.
    pub fn slow(&self, view: KeyView<'_>, now: Moment) -> Vec<SlowRequest> {
        self.slow.list(view, now)
    }

    /// Returns the hottest keys first.
    pub fn hot_keys(&self, view: KeyView<'_>, now: Moment) -> Vec<HotKey> {
        self.hot_keys.list(view, now)
    }

    /// Logs the slowest request of each [`LOG_INTERVAL`], for ever. A log that blocks thus delays no response.
    pub async fn log_slow_requests(&self, gate: &Gate) {
        loop {
            let unlogged = self.slow.next_unlogged().await;
            let table = gate.table();
            let view = self.view(&table, table.mode() != Mode::Enforce);
            let request = unlogged.slowest.show(view, clock::moment());
            tracing::info!(
                call = request.call,
                ms = (1000.0 * request.seconds) as u64,
                cause = request.cause,
                stages = request.describe_stages(),
                region = request.region_id,
                client = request.client,
                trace_id = request.trace_id,
                error = request.error,
                not_logged = unlogged.others,
                // It is escaped already, and comes last because it may contain spaces.
                key = request
                    .key
                    .map(|key| tracing::field::display(key.describe())),
                "slow request"
            );
            tokio::time::sleep(LOG_INTERVAL).await;
        }
    }
}
