//! The check of the servers' certificates and CAs.

use crate::facts::Facts;
use crate::finding::Report;
use crate::runbook::Runbook;
use yadkv_admin_api::certificate::Certificate;
use yadkv_admin_api::units::duration;

pub(crate) fn check(facts: &Facts, report: &mut Report) -> String {
    let mut seconds_left = u64::MAX;
    for server in &facts.servers {
        let Some(shown) = &server.certificates else {
            continue;
        };
        if let Some(reason) = &shown.reload_error {
            report
                .about(&server.name)
                .see(Runbook::CertificateExpiring)
                .warn(
                    format!("{} keeps its old certificate files: {reason}", server.name),
                    "Correct the files before the server restarts, because it then has only these.",
                );
        }
        for certificate in &shown.certificates {
            seconds_left = seconds_left.min(certificate.seconds_left);
            check_expiry(&server.name, certificate, &shown.certificates, report);
        }
    }
    format!(
        "the first certificate expires in {}",
        duration(seconds_left as f64)
    )
}

/// `all` begins with the server's own certificate.
fn check_expiry(server: &str, certificate: &Certificate, all: &[Certificate], report: &mut Report) {
    if !certificate.is_expiring {
        return;
    }
    let Certificate { file, subject, .. } = certificate;
    let is_own = all.first().is_some_and(|own| own.file == *file);
    // A bundle of CAs often keeps one that nothing depends on any more.
    let has_successor = !is_own
        && all
            .iter()
            .any(|other| other.file == *file && other.seconds_left > 0);
    let (kind, advice) = if !is_own {
        (
            "CA",
            "Rotate the CA, or remove it from the file if no certificate depends on it.",
        )
    } else {
        (
            "certificate",
            "Replace the certificate and its key. The server needs no restart.",
        )
    };
    let what = format!("{server}: the {kind} {subject:?} in {file}");
    let finding = report.about(server).see(Runbook::CertificateExpiring);
    match certificate.seconds_left {
        0 if has_successor => finding.warn(format!("{what} has expired"), advice),
        0 => finding.error(format!("{what} has expired"), advice),
        left => finding.warn(
            format!("{what} expires in {}", duration(left as f64)),
            advice,
        ),
    }
}
