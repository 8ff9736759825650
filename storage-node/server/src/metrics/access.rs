//! Metrics of access control and quotas.

use yadkv_access_server::certificates::CertificateMetrics;
use yadkv_metrics::{Error, IntCounter, MetricRegistry, about};

#[derive(Clone, Debug)]
pub struct AccessMetrics {
    pub refusals: IntCounter,
    pub over_rate: IntCounter,
    pub over_storage: IntCounter,
    pub certificates: CertificateMetrics,
}

impl AccessMetrics {
    pub(super) fn new(meters: &MetricRegistry) -> Result<Self, Error> {
        yadkv_access_server::held_back::register(meters)?;
        let over_quota = about(
            "over_quota_total",
            "Requests that a keyspace's quota has delayed or rejected, by quota.",
            "Is a tenant at its limit?",
        );
        let over_quota = meters.counters(over_quota, "quota")?;
        Ok(Self {
            refusals: meters.counter(about(
                "access_refusals_total",
                "Requests that the access policy has refused, or would refuse in audit mode.",
                "Does a client lack a grant?",
            ))?,
            over_rate: over_quota.with_label_values(&["rate"]),
            over_storage: over_quota.with_label_values(&["storage"]),
            certificates: CertificateMetrics::new(meters)?,
        })
    }
}
