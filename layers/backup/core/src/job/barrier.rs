//! A GC barrier, which keeps a snapshot readable for as long as a job renews it.
//!
//! It uses the service safe point call, which TiKV's PD serves too.

use super::until;
use crate::error::{Error, Result};
use std::time::Duration;
use yadkv_client::Client;
use yadkv_proto::pdpb::{UpdateServiceGcSafePointRequest, UpdateServiceGcSafePointResponse};
use yadkv_proto::ts::Ts;

/// The number of renewals within one TTL.
const RENEWALS: u32 = 10;

pub struct Barrier<'a> {
    pub client: &'a Client,
    /// The name under which `yadkv ctl gc` shows the barrier.
    pub name: String,
}

impl Barrier<'_> {
    /// Sets or renews the barrier. Returns false if GC has already passed `ts`.
    pub async fn set(&self, ts: Ts, ttl: Duration) -> Result<bool> {
        let request = |header| {
            UpdateServiceGcSafePointRequest {
                header,
                service_id: self.name.clone().into(),
                ttl: ttl.as_secs() as i64,
                safe_point: ts.0,
            }
            .into()
        };
        let admin = self.client.admin();
        let response: UpdateServiceGcSafePointResponse = admin.ask("GC barrier", request).await?;
        // PD reports a barrier below the safe point by this value, and not as an error.
        Ok(Ts(response.min_safe_point) <= ts)
    }

    /// Runs `work` while renewing the barrier.
    pub async fn hold<T>(
        &self,
        ts: Ts,
        ttl: Duration,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let too_old = || {
            Error::Refused(
                "GC has passed the job's timestamp while the job was stopped: start a new one"
                    .into(),
            )
        };
        if !self.set(ts, ttl).await? {
            return Err(too_old());
        }
        let renew = async {
            loop {
                self.client.runtime().sleep(ttl / RENEWALS).await;
                match self.set(ts, ttl).await {
                    Ok(true) => {}
                    Ok(false) => return too_old(),
                    // The barrier outlasts several missed renewals.
                    Err(error) => tracing::warn!(self.name, %error, "cannot renew a GC barrier"),
                }
            }
        };
        until(work, renew).await
    }

    /// Removes the barrier. If that fails, it expires.
    pub async fn release(&self) {
        if let Err(error) = self.set(Ts::ZERO, Duration::ZERO).await {
            tracing::warn!(self.name, %error, "a GC barrier is left to expire");
        }
    }
}
