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
            fingerprint: hex(digest(&SHA256, der).as_ref()).into(),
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

/// Formats bytes in lower-case hexadecimal.
pub fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect()
}
