//! Loads and validates certificate files, and builds the rustls configurations.
//!
//! The files are used only if all of them load. The process's own certificate must be valid now,
//! whereas an expired CA certificate causes only a warning.

use crate::identity::distinguished_name;
use crate::lifetime::system_time;
use crate::{ClientAuth, Identity, Lifetime, Protocol, Settings, error_text};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;
use x509_parser::prelude::{FromDer, X509Certificate, X509Version};
use x509_parser::time::ASN1Time;

/// The size limit of a PEM file, which allows for many CAs and their chains.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// An unusable certificate file, which the operator must correct.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("{0} is not set, though other files of tls.* are: set it as well, or none of them")]
    NotSet(&'static str),
    #[error("{0}")]
    Contradictory(&'static str),
    #[error(
        "{path}: its principal {name:?} is not in tls.node_names: add it on every server, or use a node's certificate"
    )]
    NotANode { path: PathBuf, name: String },
    #[error(
        "{path}: its principal is its whole subject {name:?}, but tls.node_names has only the common name {short:?}: add the whole subject on every server before you upgrade"
    )]
    ShortNodeName {
        path: PathBuf,
        name: String,
        short: String,
    },
    #[error("{path}: {source}")]
    Unreadable {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("{path}: there is no {what} in it: is it a PEM file?")]
    Nothing { path: PathBuf, what: &'static str },
    #[error("{path}: {reason}")]
    Malformed { path: PathBuf, reason: String },
    #[error(
        "{path}: the certificate is not for {host}, which this server advertises: issue one for that host, or correct advertise_addr"
    )]
    WrongHost { path: PathBuf, host: String },
    #[error(
        "{path}: no CA in tls.ca vouches for the certificate, whose issuer is {issuer:?}: keep a CA until all its certificates are replaced, and append an intermediate CA's certificate to this file"
    )]
    UnknownIssuer { path: PathBuf, issuer: String },
    #[error("the key {key} does not match the certificate {cert}")]
    KeyMismatch { key: PathBuf, cert: PathBuf },
    #[error("{path}: the certificate expired on {on}: get a new one")]
    Expired { path: PathBuf, on: String },
    #[error("{path}: the certificate is not valid before {from}: is this machine's clock right?")]
    NotYetValid { path: PathBuf, from: String },
}

/// One configuration for each application protocol.
pub(crate) struct PerProtocol<T>([Arc<T>; 4]);

impl<T> PerProtocol<T> {
    fn new(make: impl Fn(Protocol) -> T) -> Self {
        Self(Protocol::ALL.map(|protocol| Arc::new(make(protocol))))
    }

    pub(crate) fn of(&self, protocol: Protocol) -> Arc<T> {
        self.0[protocol as usize].clone()
    }
}

/// The side of the handshake that the other party has taken.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Side {
    Client,
    Server,
}

pub(crate) struct LoadedConfig {
    /// The configuration of inbound connections, which a client does not have.
    pub(crate) server: Option<PerProtocol<ServerConfig>>,
    /// The configuration of outbound connections.
    pub(crate) client: PerProtocol<ClientConfig>,
    /// The expiry of the process's own certificate, if it has one.
    pub(crate) valid_until: Option<SystemTime>,
    /// The process's own certificate and its intermediates. It is empty if there is none.
    pub(crate) chain: Vec<CertificateDer<'static>>,
    /// The lifetimes of those, and of the CAs.
    pub(crate) lifetimes: Vec<Lifetime>,
    roots: Arc<RootCertStore>,
}

/// Explains why the principal of a server's own certificate is not a node.
fn not_a_node(settings: &Settings, name: &str) -> LoadError {
    let path = settings.cert.clone();
    let mut common_names = name
        .split([',', '+'])
        .filter_map(|part| part.strip_prefix("CN="));
    let name = name.to_owned();
    match common_names.find(|one| settings.is_node(one)) {
        Some(short) => LoadError::ShortNodeName {
            path,
            name,
            short: short.to_owned(),
        },
        None => LoadError::NotANode { path, name },
    }
}

impl LoadedConfig {
    /// Loads a server's configuration for inbound and outbound connections.
    pub(crate) fn of_server(settings: &Settings) -> Result<Self, LoadError> {
        if let Some(field) = settings.missing() {
            return Err(LoadError::NotSet(field));
        }
        let authorities = certificates(&settings.ca)?;
        let (pair, valid_until) = pair(settings)?;
        let own = pair
            .cert
            .first()
            .map(|leaf| Identity::of(leaf))
            .unwrap_or_default();
        if !settings.is_node(&own.name) {
            return Err(not_a_node(settings, &own.name));
        }
        let mut loaded = Self::new(settings, &authorities, Some(&pair))?;
        loaded.server = Some(server(settings, &loaded.roots, &pair)?);
        loaded.valid_until = Some(valid_until);
        // The others may trust a CA that this server does not.
        if let Err(error) = loaded.check_issuer(settings) {
            tracing::warn!(%error, "other servers may refuse our certificate");
        }
        Ok(loaded)
    }

    pub(crate) fn of_client(settings: &Settings) -> Result<Self, LoadError> {
        if let Some(field) = settings.missing_to_connect() {
            return Err(LoadError::NotSet(field));
        }
        let authorities = certificates(&settings.ca)?;
        if settings.cert.as_os_str().is_empty() {
            return Self::new(settings, &authorities, None);
        }
        let (pair, valid_until) = pair(settings)?;
        let mut loaded = Self::new(settings, &authorities, Some(&pair))?;
        loaded.valid_until = Some(valid_until);
        Ok(loaded)
    }

    fn new(
        settings: &Settings,
        authorities: &[CertificateDer<'static>],
        pair: Option<&Arc<CertifiedKey>>,
    ) -> Result<Self, LoadError> {
        let roots = Arc::new(roots(&settings.ca, authorities)?);
        let chain = pair.map(|pair| pair.cert.clone()).unwrap_or_default();
        let own = chain
            .iter()
            .filter_map(|der| Lifetime::of(&settings.cert, der));
        let trusted = authorities
            .iter()
            .filter_map(|der| Lifetime::of(&settings.ca, der));
        Ok(Self {
            server: None,
            client: client(settings, &roots, pair)?,
            valid_until: None,
            lifetimes: own.chain(trusted).collect(),
            chain,
            roots,
        })
    }

    /// Returns whether the CAs vouch for a chain at a certain time.
    pub(crate) fn trusts(&self, chain: &[CertificateDer<'_>], side: Side, time: UnixTime) -> bool {
        let Some((leaf, intermediates)) = chain.split_first() else {
            return false;
        };
        match side {
            Side::Client => {
                let verifier =
                    WebPkiClientVerifier::builder_with_provider(self.roots.clone(), provider())
                        .build();
                verifier.is_ok_and(|verifier| {
                    verifier
                        .verify_client_cert(leaf, intermediates, time)
                        .is_ok()
                })
            }
            Side::Server => ParsedCertificate::try_from(leaf).is_ok_and(|leaf| {
                let algorithms = provider().signature_verification_algorithms.all;
                verify_server_cert_signed_by_trust_anchor(
                    &leaf,
                    &self.roots,
                    intermediates,
                    time,
                    algorithms,
                )
                .is_ok()
            }),
        }
    }

    /// Checks that the process's own CAs vouch for its certificate.
    pub(crate) fn check_issuer(&self, settings: &Settings) -> Result<(), LoadError> {
        let is_trusted = |side| self.trusts(&self.chain, side, UnixTime::now());
        if is_trusted(Side::Server) || is_trusted(Side::Client) {
            return Ok(());
        }
        let last = self
            .chain
            .last()
            .and_then(|der| X509Certificate::from_der(der).ok());
        Err(LoadError::UnknownIssuer {
            path: settings.cert.clone(),
            issuer: last
                .map(|(_, last)| distinguished_name(last.issuer()))
                .unwrap_or_default(),
        })
    }

    /// Checks that the process's own certificate is valid for a host name or an IP address.
    pub(crate) fn check_host(&self, settings: &Settings, host: &str) -> Result<(), LoadError> {
        let is_valid = |leaf: &CertificateDer<'_>| {
            let (Ok(leaf), Ok(name)) = (
                ParsedCertificate::try_from(leaf),
                ServerName::try_from(host),
            ) else {
                return false;
            };
            verify_server_name(&leaf, &name).is_ok()
        };
        if self.chain.first().is_some_and(is_valid) {
            return Ok(());
        }
        Err(LoadError::WrongHost {
            path: settings.cert.clone(),
            host: host.to_owned(),
        })
    }
}

/// Returns the identity in the first certificate of a PEM file.
pub fn identity_in(path: &Path) -> Result<Identity, LoadError> {
    Ok(certificates(path)?
        .first()
        .map(|leaf| Identity::of(leaf))
        .unwrap_or_default())
}

/// Returns the identity in the only certificate of a PEM file that is not a CA's.
pub fn holder_in(path: &Path) -> Result<Identity, LoadError> {
    let is_ca =
        |der: &CertificateDer<'_>| X509Certificate::from_der(der).is_ok_and(|(_, one)| one.is_ca());
    let mut leaves = certificates(path)?;
    leaves.retain(|der| !is_ca(der));
    match &leaves[..] {
        [leaf] => Ok(Identity::of(leaf)),
        [] => Err(malformed(
            path,
            "it has only the certificate of a CA, which is no principal: name a certificate that the CA has issued, or rotate the CA",
        )),
        _ => Err(malformed(
            path,
            "it has the certificates of several principals: put each into its own file",
        )),
    }
}

/// Reads a PEM file. Some editors begin it with a byte order mark.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>, LoadError> {
    let unreadable = |source| LoadError::Unreadable {
        path: path.to_owned(),
        source,
    };
    let file = File::open(path).map_err(unreadable)?;
    let mut bytes = Vec::new();
    let read = file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes);
    read.map_err(unreadable)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(malformed(path, "it is far too large for certificates"));
    }
    Ok(bytes
        .strip_prefix(b"\xEF\xBB\xBF")
        .unwrap_or(&bytes)
        .to_vec())
}

/// Reads the PEM file of a private key.
pub(crate) fn read_key(path: &Path) -> Result<Vec<u8>, LoadError> {
    let pem = read(path)?;
    let text = String::from_utf8_lossy(&pem);
    // PKCS#8 has the first form, and OpenSSL's older formats the second.
    if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
        let reason = "the key is encrypted with a passphrase: decrypt it with `openssl pkcs8 -topk8 -nocrypt -in FILE -out NEW_FILE`";
        return Err(malformed(path, reason));
    }
    Ok(pem)
}

pub(crate) fn malformed(path: &Path, reason: impl ToString) -> LoadError {
    LoadError::Malformed {
        path: path.to_owned(),
        reason: reason.to_string(),
    }
}

pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, LoadError> {
    let bytes = read(path)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
    let found = found.map_err(|error| malformed(path, error))?;
    if found.is_empty() {
        Err(LoadError::Nothing {
            path: path.to_owned(),
            what: "certificate",
        })
    } else {
        Ok(found)
    }
}

fn roots(path: &Path, authorities: &[CertificateDer<'static>]) -> Result<RootCertStore, LoadError> {
    let mut roots = RootCertStore::empty();
    for certificate in authorities {
        let added = roots.add(certificate.clone());
        added.map_err(|error| malformed(path, error))?;
    }
    Ok(roots)
}

/// Loads the certificate and key, and returns them with the expiry time.
fn pair(settings: &Settings) -> Result<(Arc<CertifiedKey>, SystemTime), LoadError> {
    let (cert, key) = (&settings.cert, &settings.key);
    let chain = certificates(cert)?;
    let private = PrivateKeyDer::from_pem_slice(&read_key(key)?).map_err(|error| match error {
        rustls::pki_types::pem::Error::NoItemsFound => LoadError::Nothing {
            path: key.clone(),
            what: "private key (PKCS#8, PKCS#1 or SEC1, not encrypted)",
        },
        error => malformed(key, error),
    })?;
    let valid_until = match chain.first() {
        Some(leaf) => check_leaf(cert, leaf)?,
        None => return Err(malformed(cert, "it is empty")),
    };
    let pair = CertifiedKey::from_der(chain, private, &provider());
    let pair = pair.map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => LoadError::KeyMismatch {
            key: key.clone(),
            cert: cert.clone(),
        },
        error => malformed(key, error),
    })?;
    Ok((Arc::new(pair), valid_until))
}

/// Checks the version and the dates of a certificate, and returns its expiry.
fn check_leaf(path: &Path, leaf: &CertificateDer<'_>) -> Result<SystemTime, LoadError> {
    let parsed = X509Certificate::from_der(leaf).map_err(|error| malformed(path, error))?;
    if parsed.1.version() != X509Version::V3 {
        return Err(malformed(
            path,
            format!("the certificate {}", error_text::OLD_VERSION),
        ));
    }
    let validity = parsed.1.validity();
    let now = ASN1Time::now();
    if now < validity.not_before {
        return Err(LoadError::NotYetValid {
            path: path.to_owned(),
            from: validity.not_before.to_string(),
        });
    }
    if now > validity.not_after {
        return Err(LoadError::Expired {
            path: path.to_owned(),
            on: validity.not_after.to_string(),
        });
    }
    Ok(system_time(validity.not_after))
}

/// Returns the provider that the process has installed, or else ring.
///
/// rustls deprecates ring for its lack of post-quantum key exchange, so the `yadkv` binary installs AWS-LC. The SDK
/// must not enable that: rustls panics in an application that relies on exactly one provider being compiled in.
fn provider() -> Arc<CryptoProvider> {
    #[allow(deprecated)]
    let fallback = || Arc::new(ring::default_provider());
    CryptoProvider::get_default().map_or_else(fallback, Arc::clone)
}

/// Disables session resumption, so that every connection is verified against the current files.
/// Connections are long-lived, so this costs little.
fn server(
    settings: &Settings,
    roots: &Arc<RootCertStore>,
    pair: &Arc<CertifiedKey>,
) -> Result<PerProtocol<ServerConfig>, LoadError> {
    let unusable = |error: &dyn std::fmt::Display| malformed(&settings.ca, error);
    let builder = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| unusable(&error))?;
    let verifier = || WebPkiClientVerifier::builder_with_provider(roots.clone(), provider());
    let strict = verifier().build().map_err(|error| unusable(&error))?;
    let lenient = verifier().allow_unauthenticated().build();
    let lenient = lenient.map_err(|error| unusable(&error))?;
    let own = Arc::new(SingleCertAndKey::from(pair.clone()));
    Ok(PerProtocol::new(|protocol| {
        let builder = builder.clone();
        let builder = match (settings.client_auth, protocol) {
            (ClientAuth::None, _) => builder.with_no_client_auth(),
            // Only ports that serve HTTP have probe endpoints.
            (ClientAuth::ExceptProbes, Protocol::Http | Protocol::Both) => {
                builder.with_client_cert_verifier(lenient.clone())
            }
            (ClientAuth::Required | ClientAuth::ExceptProbes, _) => {
                builder.with_client_cert_verifier(strict.clone())
            }
        };
        let mut config = builder.with_cert_resolver(own.clone());
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        config.alpn_protocols = protocol.accepted();
        config
    }))
}

fn client(
    settings: &Settings,
    roots: &Arc<RootCertStore>,
    pair: Option<&Arc<CertifiedKey>>,
) -> Result<PerProtocol<ClientConfig>, LoadError> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| malformed(&settings.ca, error))?
        .with_root_certificates(roots.clone());
    let mut config = match pair {
        None => builder.with_no_client_auth(),
        Some(pair) => {
            let own = SingleCertAndKey::from(pair.clone());
            builder.with_client_cert_resolver(Arc::new(own))
        }
    };
    config.resumption = Resumption::disabled();
    Ok(PerProtocol::new(|protocol| {
        let mut config = config.clone();
        config.alpn_protocols = protocol.offered();
        config
    }))
}
