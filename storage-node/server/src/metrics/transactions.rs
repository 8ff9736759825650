//! Metrics of key errors and MVCC GC.

use yadkv_metrics::{Error, IntCounter, IntCounterVec, Meters, about};
use yadkv_proto::api::StoreResponse;
use yadkv_proto::key_error::{self, KINDS};

#[derive(Debug)]
pub struct Transactions {
    refusals: IntCounterVec,
    pub swept: IntCounter,
}

impl Transactions {
    pub(super) fn new(meters: &Meters) -> Result<Self, Error> {
        let refusals = about(
            "transaction_refusals_total",
            "Key errors returned to transactions, such as locks and write conflicts, by kind.",
            "Do transactions contend for keys, or expire?",
        );
        let refusals = meters.counters(refusals, "kind")?;
        for kind in KINDS {
            refusals.with_label_values(&[kind]);
        }
        let swept = meters.counter(about(
            "swept_rows_total",
            "MVCC versions and transaction records deleted by GC in regions that this store leads.",
            "Is GC making progress?",
        ))?;
        Ok(Self { refusals, swept })
    }

    /// Counts the key errors of a response.
    pub(super) fn answered(&self, response: &StoreResponse) {
        key_error::visit(response, &mut |error| {
            let kind = key_error::kind(error);
            self.refusals.with_label_values(&[kind]).inc();
        });
    }
}
