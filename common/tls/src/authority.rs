//! A certificate authority for the command line, the playground and tests. It issues P-384 certificates.

use crate::files::{self, malformed};
use crate::{Lifetime, LoadError, fingerprint};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, Error, ExtendedKeyUsagePurpose,
    IsCa, Issuer, KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, SystemTime};
use time::OffsetDateTime;
use x509_parser::prelude::{FromDer, X509Certificate};

/// Certificates are backdated by this much to tolerate clock skew.
const CLOCK_SKEW_MAX: time::Duration = time::Duration::hours(1);

#[derive(Debug)]
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
    expires: SystemTime,
}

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
    /// Creates a CA that is valid for `time`. Its name gets a unique suffix, because OpenSSL tries only
    /// one of several CAs with the same name.
    pub fn new(name: &str, time: Duration) -> Result<Self, AuthorityError> {
        let key = KeyPair::generate()?;
        let suffix = fingerprint::of(key.public_key_raw());
        let mut params = params(&format!("{name} {}", &suffix[..8]), &[])?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.not_after = OffsetDateTime::now_utc() + time;
        Ok(Self {
            expires: params.not_after.into(),
            pem: params.self_signed(&key)?.pem(),
            issuer: Issuer::new(params, key),
        })
    }

    /// Loads a CA from the PEM files of its certificate and its key.
    pub fn load(cert: &Path, key: &Path) -> Result<Self, LoadError> {
        const FORMAT: &str =
            "it has no unencrypted PKCS#8 key: convert it with `openssl pkcs8 -topk8 -nocrypt`";
        let private = PrivatePkcs8KeyDer::from_pem_slice(&files::read_key(key)?)
            .map_err(|_| malformed(key, FORMAT))?;
        let pair = KeyPair::try_from(&private).map_err(|error| malformed(key, error))?;
        // During a rotation, the file has several CAs.
        let is_own = |der: &&rustls::pki_types::CertificateDer<'_>| {
            X509Certificate::from_der(der).is_ok_and(|(_, one)| {
                one.is_ca() && one.public_key().subject_public_key.data == pair.public_key_raw()
            })
        };
        let all = files::certificates(cert)?;
        let own = all.iter().find(is_own);
        let own = own.ok_or_else(|| {
            malformed(
                cert,
                format!("it has no CA certificate for the key {}", key.display()),
            )
        })?;
        let expires = Lifetime::of(cert, own).map_or(SystemTime::UNIX_EPOCH, |own| own.expires);
        if expires <= SystemTime::now() {
            return Err(LoadError::Expired {
                path: cert.to_owned(),
                on: OffsetDateTime::from(expires).date().to_string(),
            });
        }
        Ok(Self {
            expires,
            issuer: Issuer::from_ca_cert_der(own, pair).map_err(|error| malformed(cert, error))?,
            pem: String::from_utf8_lossy(&files::read(cert)?).into_owned(),
        })
    }

    pub fn expires(&self) -> SystemTime {
        self.expires
    }

    /// Returns the CA's own certificate and key.
    pub fn pair(&self) -> Pair {
        Pair {
            cert: self.pem(),
            key: self.issuer.key().serialize_pem(),
        }
    }

    /// Returns the CA certificate as PEM.
    pub fn pem(&self) -> String {
        self.pem.clone()
    }

    /// Issues a server and client certificate for `hosts` (DNS names or IP addresses), valid for
    /// `time`. Without hosts, it is only a client certificate.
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
        // These add the key identifiers, by which a verifier finds the right CA during a rotation.
        params.use_authority_key_identifier_extension = true;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        params
            .extended_key_usages
            .extend(hosts.first().map(|_| ExtendedKeyUsagePurpose::ServerAuth));
        let key = KeyPair::generate()?;
        let cert = params.signed_by(&key, &self.issuer)?;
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
