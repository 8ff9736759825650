//! Holds one lease after another: grants it, attaches keys, renews it, and then revokes or abandons it.
//!
//! A lease has one holder, which uses an id again only if all its calls on that id have ended. Otherwise the checker could
//! not tell which of two equal grants belongs to which call.

use super::App;
use super::keys::{BUSY_KEYS, KEYS};
use crate::etcd::history::{Body, Request};
use yadkv_etcd_core::proto::etcdserverpb::{PutRequest, request_op};

/// The longest TTL, in seconds.
pub(crate) const TTL_MAX: u64 = 3;

impl App {
    pub(crate) async fn hold_leases(mut self) {
        let mut id = self.new_lease_id();
        while !self.is_stopped() {
            let wanted = if self.random.chance(300) { 0 } else { id };
            if self.hold_lease(wanted).await.is_none() {
                id = self.new_lease_id();
            }
            if self.random.chance(300) {
                id = self.new_lease_id();
            }
            self.sleep_up_to(400).await;
        }
    }

    fn new_lease_id(&mut self) -> i64 {
        self.random.between(1, 1 << 40) as i64
    }

    /// Returns `None` after a call that is undetermined.
    async fn hold_lease(&mut self, wanted: i64) -> Option<()> {
        let grant = Request::Grant {
            lease: wanted,
            ttl: self.random.between(1, TTL_MAX + 1) as i64,
        };
        let lease = match self.call_any(grant).await?.map(|granted| granted.body) {
            Ok(Body::Promise { lease, .. }) => lease,
            // The lease from the last round still exists.
            _ => wanted,
        };
        for _ in 0..self.random.below(3) {
            let key = self.random.pick(&KEYS[BUSY_KEYS..]);
            let mut put = PutRequest {
                ignore_lease: false,
                ..self.any_put(key)
            };
            // A version without a lease must not come back when its successor is revoked and cleaned.
            put.lease = if self.random.chance(750) { lease } else { 0 };
            let put = Request::Keys(request_op::Request::RequestPut(put));
            self.call_any(put).await;
        }
        let mut is_determined = true;
        for _ in 0..self.random.below(5) {
            if self.is_stopped() {
                break;
            }
            // Some renewals come just before the expiry, or after it.
            let pause_ms = self.random.pick(&[300, 300, 2300]);
            self.sleep_up_to(pause_ms).await;
            let request = if self.random.chance(800) {
                Request::KeepAlive { lease }
            } else {
                Request::TimeToLive { lease }
            };
            is_determined &= self.call_any(request).await.is_some();
        }
        if self.random.chance(500) {
            is_determined &= self.call_any(Request::Revoke { lease }).await.is_some();
        }
        is_determined.then_some(())
    }
}
