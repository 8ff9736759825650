//! Loads the log into fresh fronts, above all while it is partly cleaned, and reads all that they retain.
//!
//! A restarted front rarely loads at such a moment. These fronts only serve reads, which are checked like any others.

use super::keys::list;
use super::{APP_CLIENT, App};
use crate::etcd::fronts::connect;
use yadkv_client::Client;
use yadkv_etcd_core::Code;

impl App {
    /// Returns the number of loads that have begun and ended while the cleaner was at work.
    pub(crate) async fn audit(mut self) -> usize {
        let client = connect(&self.process).await;
        let mut in_mid_cleaning = 0;
        while !self.is_stopped() {
            self.sleep_up_to(150).await;
            let was_cleaning = self.is_cleaning();
            if was_cleaning || self.random.chance(50) {
                if let Err(violation) = self.audit_once(&client).await {
                    self.scheduler.lock().violated(violation);
                }
                in_mid_cleaning += usize::from(was_cleaning && self.is_cleaning());
            }
        }
        in_mid_cleaning
    }

    fn is_cleaning(&self) -> bool {
        let head = &self.log.lock().head;
        head.cleaned < head.cleaning
    }

    pub(crate) async fn audit_once(&self, client: &Client) -> Result<(), String> {
        let loading = self.fronts.load(APP_CLIENT, &self.process, client.clone());
        let server = loading
            .await
            .map_err(|fatal| format!("a fresh front stops: {fatal}"))?;
        // The stores may be unavailable, or GC may pass the snapshot, which this front never advances.
        let Some(Ok(latest)) = self.call(&server, list(0, true)).await else {
            return Ok(());
        };
        let oldest = self.log.lock().head.compacted.clamp(1, latest.revision);
        self.call(&server, list(oldest, true)).await;
        match self.replay(&server, oldest, latest.revision).await {
            Err(error) if error.code() != Code::UNAVAILABLE => {
                Err(format!("a watch on a fresh front fails: {error}"))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }
}
