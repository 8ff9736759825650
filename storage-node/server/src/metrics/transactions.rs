//! Metrics of key errors and MVCC GC.

use yadkv_metrics::{Error, IntCounter, IntCounterVec, MetricRegistry, about};
use yadkv_proto::api::StoreResponse;
use yadkv_proto::key_error::{self, KINDS};

#[derive(Debug)]
pub struct TxnMetrics {
    key_errors: IntCounterVec,
    pub gc_rows: IntCounter,
}

impl TxnMetrics {
    pub(super) fn new(meters: &MetricRegistry) -> Result<Self, Error> {
        let key_errors = about(
            "transaction_refusals_total",
            "Key errors returned to transactions, such as locks and write conflicts, by kind.",
            "Do transactions contend for keys, or expire?",
        );
        let key_errors = meters.counters(key_errors, "kind")?;
        for kind in KINDS {
            key_errors.with_label_values(&[kind]);
        }
        let gc_rows = meters.counter(about(
            "swept_rows_total",
            "MVCC versions and transaction records deleted by GC in regions that this store leads.",
            "Is GC making progress?",
        ))?;
        Ok(Self {
            key_errors,
            gc_rows,
        })
    }

    /// Counts the key errors of a response.
    pub(super) fn record(&self, response: &StoreResponse) {
        key_error::visit(response, &mut |error| {
            let kind = key_error::kind(error);
            self.key_errors.with_label_values(&[kind]).inc();
        });
    }
}
