//! The identity in a certificate.

use ring::digest::{SHA256, digest};
use std::sync::Arc;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// The first URI among the subject's alternative names, or else its common name. It is empty if the
    /// certificate has neither.
    pub name: Arc<str>,
    /// The SHA-256 of the certificate, in hexadecimal.
    pub fingerprint: Arc<str>,
}

impl Identity {
    pub(crate) fn of(der: &[u8]) -> Self {
        let parsed = X509Certificate::from_der(der).ok();
        Self {
            name: parsed
                .as_ref()
                .and_then(|(_, certificate)| name(certificate))
                .unwrap_or_default()
                .into(),
            fingerprint: hex::encode(digest(&SHA256, der)).into(),
        }
    }
}

fn name<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a str> {
    let alternatives = certificate.subject_alternative_name().ok()?;
    let mut alternatives = alternatives
        .iter()
        .flat_map(|names| &names.value.general_names);
    let uri = alternatives.find_map(|name| match name {
        GeneralName::URI(uri) => Some(*uri),
        _ => None,
    });
    uri.or_else(|| {
        certificate
            .subject()
            .iter_common_name()
            .next()?
            .as_str()
            .ok()
    })
}
