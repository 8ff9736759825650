//! The check of who may use the cluster.

use crate::facts::{Facts, ServerFacts};
use crate::finding::Report;
use yadkv_admin_api::certificate::Protection;

fn protection(server: &ServerFacts) -> Option<Protection> {
    server.certificates.as_ref()?.protection
}

pub(crate) fn check(facts: &Facts, report: &mut Report) -> String {
    let names_with = |wanted| {
        let servers = facts
            .servers
            .iter()
            .filter(|server| protection(server) == Some(wanted));
        Vec::from_iter(servers.map(|server| server.name.clone()))
    };
    let mut insecure = names_with(Protection::Insecure);
    let fronts = facts.cluster.iter().flat_map(|cluster| &cluster.fronts);
    // A front has chosen its URL, and must not control the operator's terminal.
    insecure.extend(
        fronts
            .filter(|front| front.is_insecure)
            .map(|front| format!("the front {}", front.url.escape_debug())),
    );
    if !insecure.is_empty() {
        report.warn(
            format!(
                "the cluster is insecure, because these servers accept plain text from anyone: {}",
                insecure.join(", ")
            ),
            "Follow \"Securing a running cluster\" in the manual, and remove --insecure.",
        );
    }
    let anonymous = names_with(Protection::Anonymous);
    if !anonymous.is_empty() {
        report.warn(
            format!(
                "the cluster is insecure, because these servers need no certificate: {}",
                anonymous.join(", ")
            ),
            "Give the clients certificates, and set tls.client_auth to required or except-probes.",
        );
    }
    match facts.servers.iter().filter_map(protection).min() {
        Some(Protection::Loopback) => "the servers accept plain text only on loopback",
        Some(Protection::Certificates) => "a client needs a certificate, and may then do everything, because the access policy is not enforced",
        Some(Protection::Enforced) => "a client needs a certificate and a grant",
        // These have had their warning.
        _ => "",
    }
    .into()
}
