//! Generates and rotates the certificates of a test cluster that has [`crate::Setup::tls`] set.

use std::path::{Path, PathBuf};
use std::time::Duration;
use yadkv_client::TlsFiles;
use yadkv_tls::authority::{Authority, Pair, replace};
use yadkv_tls::{Settings, Tls};

/// Longer than any test.
const VALID: Duration = Duration::from_secs(24 * 3600);
/// The principal of the servers, and of the harness's own commands.
pub const NODE: &str = "test-node";
/// Makes the servers notice rotated certificates quickly.
const RELOAD: &str = "tls.reload_interval=100ms";

/// A directory of certificates and the CA that issues them.
#[derive(Debug)]
pub struct Certificates {
    folder: PathBuf,
    hosts: Vec<String>,
    authority: Authority,
}

impl Certificates {
    /// Returns the TLS configuration of a principal, or of a client without a certificate.
    pub fn tls(&self, principal: Option<&str>) -> Tls {
        let files = self.of(principal.unwrap_or(NODE));
        let (cert, key) = files
            .identity
            .filter(|_| principal.is_some())
            .unwrap_or_default();
        Tls::client(&Settings {
            ca: files.ca,
            cert,
            key,
            ..Settings::default()
        })
        .expect("usable files")
    }

    /// Creates a CA, and a server and a client certificate for `hosts`.
    pub fn new(folder: PathBuf, hosts: Vec<String>) -> Self {
        std::fs::create_dir_all(&folder).expect("a folder");
        let all = Self {
            folder,
            hosts,
            authority: authority("the first CA"),
        };
        all.trust(&[&all.authority]);
        all.issue("server");
        all.issue("client");
        all
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.join(format!("{name}.pem"))
    }

    /// Returns the file paths of the named identity.
    pub fn files(&self, identity_name: &str) -> TlsFiles {
        TlsFiles {
            ca: self.path("ca"),
            identity: Some((
                self.path(identity_name),
                self.path(&format!("{identity_name}-key")),
            )),
        }
    }

    /// Returns the command-line flags that select `files`.
    pub fn flags(files: &TlsFiles) -> Vec<String> {
        let text = |path: &Path| path.display().to_string();
        let mut flags = vec!["--tls-ca".to_owned(), text(&files.ca)];
        if let Some((cert, key)) = &files.identity {
            flags.extend([
                "--tls-cert".into(),
                text(cert),
                "--tls-key".into(),
                text(key),
            ]);
        }
        flags
    }

    /// Returns the TLS settings for servers.
    pub(crate) fn settings(&self) -> Vec<String> {
        let files = self.files("server");
        let (cert, key) = files.identity.unwrap_or_default();
        let named = [("ca", files.ca), ("cert", cert), ("key", key)];
        let named = named.map(|(name, path)| format!("tls.{name}={}", path.display()));
        named.into_iter().chain([RELOAD.into()]).collect()
    }

    /// Returns the TLS environment variables for client commands.
    pub(crate) fn environment(&self) -> Vec<(&'static str, PathBuf)> {
        let files = self.files("client");
        let (cert, key) = files.identity.unwrap_or_default();
        vec![
            ("YADKV_TLS_CA", files.ca),
            ("YADKV_TLS_CERT", cert),
            ("YADKV_TLS_KEY", key),
        ]
    }

    /// Replaces the bundle of trusted CAs.
    pub fn trust(&self, authorities: &[&Authority]) {
        let pem: String = authorities.iter().map(|one| one.pem()).collect();
        replace(&self.path("ca"), &pem, 0o644).expect("a file");
    }

    /// Replaces the certificate of the named identity with a new one from the current CA.
    pub fn issue(&self, identity_name: &str) {
        self.write(identity_name, &self.pair(&self.authority));
    }

    /// Returns a new certificate and key signed by `authority`.
    pub fn pair(&self, authority: &Authority) -> Pair {
        let hosts: Vec<&str> = self.hosts.iter().map(String::as_str).collect();
        let pair = authority.issue(NODE, &hosts, VALID);
        pair.expect("a certificate")
    }

    /// Writes a certificate and key to the files of the named identity.
    pub fn write(&self, identity_name: &str, pair: &Pair) -> TlsFiles {
        let files = self.files(identity_name);
        let (cert, key) = files.identity.clone().unwrap_or_default();
        pair.write(&cert, &key).expect("files");
        files
    }

    /// Returns the current CA.
    pub fn authority(&self) -> &Authority {
        &self.authority
    }

    /// Makes `next` the current CA and returns the previous one.
    pub fn rotate_authority(&mut self, next: Authority) -> Authority {
        std::mem::replace(&mut self.authority, next)
    }

    /// Returns the client certificate of a principal, and issues it on first use.
    pub fn of(&self, principal: &str) -> TlsFiles {
        if self.path(principal).exists() {
            return self.files(principal);
        }
        self.write(
            principal,
            &self
                .authority
                .issue(principal, &[], VALID)
                .expect("a certificate"),
        )
    }
}

/// Creates a CA.
pub fn authority(name: &str) -> Authority {
    Authority::new(name, VALID).expect("a CA")
}
