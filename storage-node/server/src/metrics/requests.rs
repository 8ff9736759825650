//! Latency and error metrics of client requests.

use super::activity::{Activity, Rates, Reading};
use super::transactions::TxnMetrics;
use crate::clock;
use crate::samples::Samples;
use std::time::Duration;
use yadkv_metrics::{Error, Histogram, IntCounter, IntCounterVec, MetricRegistry, about, buckets};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::region_error::{self, KINDS};

#[derive(Debug)]
pub struct RequestMetrics {
    /// Indexed by [`StoreRequest::number`].
    seconds: Vec<Histogram>,
    errors: IntCounterVec,
    activity: Activity,
    pub samples: Samples,
    pub transactions: TxnMetrics,
    pub lease_reads: IntCounter,
    pub index_reads: IntCounter,
}

impl RequestMetrics {
    pub(super) fn new(meters: &MetricRegistry) -> Result<Self, Error> {
        let seconds = about(
            "request_seconds",
            "Request latency from arrival to response, by RPC.",
            "Which RPCs does the store serve, and which are slow?",
        );
        let seconds = meters.latency_by(seconds, "call")?;
        let errors = about(
            "request_errors_total",
            "Requests that failed with a region error, by kind.",
            "Are clients' routes stale, is a region without leader, or is the store overloaded?",
        );
        let errors = meters.counters(errors, "kind")?;
        let lease_reads = about(
            "lease_reads_total",
            "Reads served under the leader's lease.",
            "Are reads served without asking other stores?",
        );
        let index_reads = about(
            "index_reads_total",
            "Reads confirmed by a quorum through ReadIndex.",
            "How many reads need a Raft round trip?",
        );
        let names = StoreRequest::NAMES.iter();
        let seconds = names.map(|name| seconds.with_label_values(&[name]));
        for kind in KINDS {
            errors.with_label_values(&[kind]);
        }
        Ok(Self {
            seconds: seconds.collect(),
            errors,
            activity: Activity::default(),
            samples: Samples::default(),
            transactions: TxnMetrics::new(meters)?,
            lease_reads: meters.counter(lease_reads)?,
            index_reads: meters.counter(index_reads)?,
        })
    }

    /// Records a response. `call` is the request's [`StoreRequest::number`].
    pub fn record(&self, call: usize, took: Duration, response: &StoreResponse) {
        if let Some(seconds) = self.seconds.get(call) {
            seconds.observe(took.as_secs_f64());
        }
        let error = response.region_error().map(region_error::kind);
        if let Some(kind) = error {
            self.errors.with_label_values(&[kind]).inc();
        }
        self.transactions.record(response);
    }

    /// Returns the latency histogram of all data requests since the start.
    pub fn data_buckets(&self) -> Vec<(f64, u64)> {
        let calls = StoreRequest::NAMES.iter().zip(&self.seconds);
        let calls = calls.filter(|(name, _)| is_data_call(name));
        let sum = calls
            .map(|(_, seconds)| buckets(seconds))
            .reduce(|mut sum, one| {
                sum.iter_mut()
                    .zip(one)
                    .for_each(|(sum, one)| sum.1 += one.1);
                sum
            });
        sum.unwrap_or_default()
    }

    /// Returns the recent rates of the data requests.
    pub fn rates(&self) -> Option<Rates> {
        let errors = KINDS
            .iter()
            .map(|kind| (*kind, self.errors.with_label_values(&[kind]).get()));
        self.activity.rates(Reading {
            at: clock::moment(),
            buckets: self.data_buckets(),
            errors: errors.collect(),
        })
    }
}

/// Returns whether a call reads or writes a client's keys.
pub fn is_data_call(name: &str) -> bool {
    name.starts_with("Raw") || name.starts_with("Kv")
}

#[cfg(test)]
mod tests {
    use super::*;
    use yadkv_proto::id::RegionId;
    use yadkv_proto::kvrpcpb::{
        KeyError, KvPair, LockInfo, RawPutResponse, RawScanResponse, ScanResponse,
    };
    use yadkv_storage_core::request::region_error;

    #[test]
    fn responses_are_counted_by_rpc_and_error_kind() {
        let meters = MetricRegistry::new("yadkv_test");
        let calls = RequestMetrics::new(&meters).expect("new names");
        let took = Duration::from_millis(3);
        let number = |name: &str| StoreRequest::NAMES.iter().position(|one| *one == name);
        let (put, scan) = (number("RawPut"), number("RawScan"));
        let (put, scan) = put.zip(scan).expect("known names");
        let busy = RawPutResponse {
            region_error: Some(Box::new(region_error::busy("full"))),
            ..Default::default()
        };
        calls.record(put, took, &StoreResponse::RawPut(busy));
        let elsewhere = RawScanResponse {
            region_error: Some(Box::new(region_error::not_leader(RegionId(1), None))),
            ..Default::default()
        };
        calls.record(scan, took, &StoreResponse::RawScan(elsewhere));
        calls.record(put, took, &StoreResponse::RawPut(Default::default()));
        let locked = KeyError {
            locked: Some(Box::new(LockInfo::default())),
            ..Default::default()
        };
        let pair = KvPair {
            error: Some(Box::new(locked)),
            ..Default::default()
        };
        let locked = ScanResponse {
            pairs: vec![KvPair::default(), pair.clone(), pair],
            ..Default::default()
        };
        calls.record(scan, took, &StoreResponse::KvScan(locked));
        let text = meters.text().expect("text");
        for line in [
            "yadkv_test_request_seconds_count{call=\"RawPut\"} 2",
            "yadkv_test_request_seconds_count{call=\"RawScan\"} 2",
            "yadkv_test_request_errors_total{kind=\"server_is_busy\"} 1",
            "yadkv_test_request_errors_total{kind=\"not_leader\"} 1",
            "yadkv_test_request_errors_total{kind=\"other\"} 0",
            "yadkv_test_transaction_refusals_total{kind=\"locked\"} 2",
            "yadkv_test_transaction_refusals_total{kind=\"conflict\"} 0",
        ] {
            assert!(text.contains(line), "{line} is not in {text}");
        }
    }
}
