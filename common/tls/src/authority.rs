//! A throwaway certificate authority for the playground and tests.
//!
//! It issues P-256 certificates. Its own key is never written to disk.

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, Error,
    ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose,
};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;
use time::OffsetDateTime;

/// Certificates are backdated by this much to tolerate clock skew.
const CLOCK_SKEW_MAX: time::Duration = time::Duration::hours(1);

#[derive(Debug)]
pub struct Authority(CertifiedIssuer<'static, KeyPair>);

/// A certificate with its key, both as PEM.
#[derive(Clone, Debug)]
pub struct Pair {
    pub cert: String,
    pub key: String,
}

/// A name is invalid, or the operating system provides no randomness.
#[derive(Debug, thiserror::Error)]
#[error("cannot make a certificate: {0}")]
pub struct AuthorityError(#[from] Error);

impl Authority {
    /// Creates a CA that is valid for `time`.
    pub fn new(name: &str, time: Duration) -> Result<Self, AuthorityError> {
        let mut params = params(name, &[])?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.not_after = OffsetDateTime::now_utc() + time;
        let key = KeyPair::generate()?;
        Ok(Self(CertifiedIssuer::self_signed(params, key)?))
    }

    /// Returns the CA certificate as PEM.
    pub fn pem(&self) -> String {
        self.0.pem()
    }

    /// Issues a server and client certificate for `hosts` (DNS names or IP addresses), valid for
    /// `time`.
    pub fn issue(
        &self,
        name: &str,
        hosts: &[&str],
        time: Duration,
    ) -> Result<Pair, AuthorityError> {
        let end = OffsetDateTime::now_utc() + time;
        self.issue_until(name, hosts, end)
    }

    /// Issues a certificate that expired `ago`.
    pub fn issue_expired(
        &self,
        name: &str,
        hosts: &[&str],
        ago: Duration,
    ) -> Result<Pair, AuthorityError> {
        let end = OffsetDateTime::now_utc() - ago;
        self.issue_until(name, hosts, end)
    }

    fn issue_until(
        &self,
        name: &str,
        hosts: &[&str],
        end: OffsetDateTime,
    ) -> Result<Pair, AuthorityError> {
        let mut params = params(name, hosts)?;
        params.not_before = params.not_before.min(end - CLOCK_SKEW_MAX);
        params.not_after = end;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let key = KeyPair::generate()?;
        let cert = params.signed_by(&key, &self.0)?;
        Ok(Pair {
            cert: cert.pem(),
            key: key.serialize_pem(),
        })
    }
}

fn params(name: &str, hosts: &[&str]) -> Result<CertificateParams, AuthorityError> {
    let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = OffsetDateTime::now_utc() - CLOCK_SKEW_MAX;
    Ok(params)
}

impl Pair {
    /// Replaces the certificate and key files. Only the owner may read the key.
    pub fn write(&self, cert: &Path, key: &Path) -> io::Result<()> {
        replace(key, &self.key, 0o600)?;
        replace(cert, &self.cert, 0o644)
    }
}

/// Replaces a file atomically.
pub fn replace(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    let temporary = path.with_extension("new");
    // A file left by an interrupted attempt may have different permissions.
    match fs::remove_file(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(&temporary, path)
}
