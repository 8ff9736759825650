//! The state of a server's certificates, as metrics and as `GET /certificates`.

use crate::Gate;
use std::time::SystemTime;
use yadkv_admin_api::certificate::{Certificate, Certificates};
use yadkv_metrics::{Error, IntGauge, MetricRegistry, about, gauge_value};
use yadkv_tls::{Lifetime, Tls};

#[derive(Clone, Debug)]
pub struct CertificateMetrics {
    seconds_left: IntGauge,
    expiring: IntGauge,
}

impl CertificateMetrics {
    pub fn new(meters: &MetricRegistry) -> Result<Self, Error> {
        Ok(Self {
            seconds_left: meters.gauge(about(
                "certificate_left_seconds",
                "Time until the first certificate in tls.cert or tls.ca expires, or 0 without TLS.",
                "When must a certificate be replaced?",
            ))?,
            expiring: meters.gauge(about(
                "certificates_expiring",
                "Certificates in tls.cert and tls.ca that have expired, or will within 30 days or a third of \
                 their lifetime, whichever is shorter.",
                "Is a renewal overdue?",
            ))?,
        })
    }

    /// Reloads the server's certificate files and updates the metrics, until the future is dropped.
    pub async fn watch(self, tls: Tls) {
        loop {
            let all = certificates(&tls);
            let seconds_left = all.iter().map(|one| one.seconds_left).min();
            self.seconds_left
                .set(gauge_value(seconds_left.unwrap_or(0)));
            self.expiring.set(gauge_value(
                all.iter().filter(|one| one.is_expiring).count(),
            ));
            tls.next_check().await;
        }
    }
}

pub(crate) fn status(gate: &Gate) -> Certificates {
    Certificates {
        certificates: certificates(gate.tls()),
        reload_error: gate.tls().reload_error(),
        protection: Some(gate.protection()),
    }
}

fn certificates(tls: &Tls) -> Vec<Certificate> {
    let now = SystemTime::now();
    let describe = |lifetime: Lifetime| {
        let seconds_after = |time| {
            lifetime
                .expires
                .duration_since(time)
                .unwrap_or_default()
                .as_secs()
        };
        Certificate {
            file: lifetime.file.display().to_string(),
            is_ca: lifetime.is_ca,
            expires_at: seconds_after(SystemTime::UNIX_EPOCH),
            seconds_left: seconds_after(now),
            is_expiring: lifetime.is_expiring(now),
            subject: lifetime.subject,
        }
    };
    tls.lifetimes().into_iter().map(describe).collect()
}
