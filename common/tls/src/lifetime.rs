//! The validity of the certificates in a process's files, and the time from which their expiry is announced.

use crate::identity::distinguished_name;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use x509_parser::prelude::{ASN1Time, FromDer, X509Certificate};

/// The longest notice of an expiry. A short-lived certificate gets a third of its lifetime instead, because it
/// would otherwise cause a warning all the time.
const NOTICE_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lifetime {
    pub file: PathBuf,
    pub subject: String,
    pub is_ca: bool,
    pub expires: SystemTime,
    pub warns_from: SystemTime,
}

impl Lifetime {
    /// Returns `None` if the certificate is malformed.
    pub(crate) fn of(file: &Path, der: &[u8]) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let validity = certificate.validity();
        let expires = system_time(validity.not_after);
        let life = expires.duration_since(system_time(validity.not_before));
        Some(Self {
            file: file.to_owned(),
            subject: distinguished_name(certificate.subject()),
            is_ca: certificate.is_ca(),
            expires,
            warns_from: expires - NOTICE_MAX.min(life.unwrap_or_default() / 3),
        })
    }

    /// Returns whether the certificate expires soon, or has expired.
    pub fn is_expiring(&self, now: SystemTime) -> bool {
        now >= self.warns_from
    }
}

/// A date before 1970 is long past, so it need not be exact.
pub(crate) fn system_time(time: ASN1Time) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(time.timestamp().try_into().unwrap_or(0))
}
