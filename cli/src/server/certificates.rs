//! Generates the certificates for `yadkv playground --tls`.
//!
//! | file in `tls/` of the data directory | content |
//! |---|---|
//! | `ca.pem` | The CA that servers and clients trust. |
//! | `server.pem`, `server-key.pem` | The identity of every server, valid for [`HOSTS`]. |
//! | `client.pem`, `client-key.pem` | The identity of commands and applications. |
//!
//! The files are reused across restarts, unless they are unusable or expire within [`RENEW_BEFORE`].
//! `ca.pem` is removed first and written last, so the other files match it whenever it exists. The
//! CA's private key is never stored, and the other keys are readable only by their owner.

use crate::error::{CliResult, Context};
use crate::tls::settings;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use yadkv_client::TlsFiles;
use yadkv_tls::Tls;
use yadkv_tls::authority::{Authority, replace};

const HOSTS: [&str; 3] = ["127.0.0.1", "::1", "localhost"];
const DAY: Duration = Duration::from_secs(24 * 3600);
const VALIDITY: Duration = DAY.saturating_mul(365);
/// Certificates that expire sooner than this are regenerated.
const RENEW_BEFORE: Duration = DAY.saturating_mul(7);

#[derive(Clone, Debug)]
pub(super) struct Certificates {
    pub(super) server: TlsFiles,
    pub(super) client: TlsFiles,
}

impl Certificates {
    /// Returns the certificates in `folder`, generating them if necessary.
    pub(super) fn prepare(folder: &Path) -> CliResult<Self> {
        let folder = std::path::absolute(folder).context(folder.display())?;
        let all = Self::at(&folder);
        if !all.are_valid() {
            fs::create_dir_all(&folder).context(folder.display())?;
            all.make().context(folder.display())?;
        }
        Ok(all)
    }

    fn at(folder: &Path) -> Self {
        let of = |role: &str| TlsFiles {
            ca: folder.join("ca.pem"),
            identity: Some((
                folder.join(format!("{role}.pem")),
                folder.join(format!("{role}-key.pem")),
            )),
        };
        Self {
            server: of("server"),
            client: of("client"),
        }
    }

    fn are_valid(&self) -> bool {
        let enough = SystemTime::now() + RENEW_BEFORE;
        let last = |files: &TlsFiles| Tls::client(&settings(Some(files))).ok()?.valid_until();
        [&self.server, &self.client]
            .iter()
            .all(|files| last(files).is_some_and(|end| end > enough))
    }

    fn make(&self) -> CliResult {
        let ca = &self.server.ca;
        let removed = fs::remove_file(ca);
        if let Err(error) = removed
            && error.kind() != std::io::ErrorKind::NotFound
        {
            return Err(error).context(ca.display());
        }
        let authority = Authority::new("yadkv playground CA", VALIDITY).context("CA")?;
        for (name, files) in [("server", &self.server), ("client", &self.client)] {
            let pair = authority.issue(&format!("yadkv playground {name}"), &HOSTS, VALIDITY);
            let pair = pair.context(name)?;
            if let Some((cert, key)) = &files.identity {
                pair.write(cert, key).context(cert.display())?;
            }
        }
        replace(ca, &authority.pem(), 0o644).context(ca.display())
    }

    /// Returns usage hints for connecting with the client certificate.
    pub(super) fn usage(&self, pd: &str) -> [String; 2] {
        let none = (PathBuf::new(), PathBuf::new());
        let (cert, key) = self.client.identity.as_ref().unwrap_or(&none);
        let (ca, cert, key) = (self.client.ca.display(), cert.display(), key.display());
        [
            format!(
                "with certificates: yadkv raw --pd {pd} --tls-ca '{ca}' --tls-cert '{cert}' --tls-key '{key}' get KEY"
            ),
            format!(
                "or set them for this shell: export YADKV_TLS_CA='{ca}' YADKV_TLS_CERT='{cert}' YADKV_TLS_KEY='{key}'"
            ),
        ]
    }

    pub(super) fn etcdctl_usage(&self) -> String {
        let (cert, key) = self.client.identity.clone().unwrap_or_default();
        format!(
            "for etcdctl: export ETCDCTL_CACERT='{}' ETCDCTL_CERT='{}' ETCDCTL_KEY='{}'",
            self.client.ca.display(),
            cert.display(),
            key.display()
        )
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn certificates_are_reused_until_invalid_or_expiring() {
        let folder = tempfile::TempDir::new().unwrap();
        let folder = folder.path().join("tls");
        let read = |files: &TlsFiles| {
            let (cert, key) = files.identity.clone().unwrap();
            [&files.ca, &cert, &key].map(|path| fs::read_to_string(path).unwrap())
        };
        let first = Certificates::prepare(&folder).unwrap();
        let (server, client) = (read(&first.server), read(&first.client));
        let (_, key) = first.client.identity.clone().unwrap();
        assert_eq!(
            fs::metadata(&key).unwrap().permissions().mode() & 0o777,
            0o600
        );
        let again = Certificates::prepare(&folder).unwrap();
        assert_eq!(
            (&server, &client),
            (&read(&again.server), &read(&again.client))
        );
        // An interrupted start leaves no CA file.
        fs::remove_file(&first.server.ca).unwrap();
        let renewed = Certificates::prepare(&folder).unwrap();
        assert!(
            Tls::server(&settings(Some(&renewed.server)))
                .unwrap()
                .is_on()
        );
        assert_ne!(read(&renewed.client)[1], client[1]);
        // A certificate that is about to expire is replaced.
        let authority = Authority::new("CA", DAY).unwrap();
        let pair = authority.issue("server", &HOSTS, DAY).unwrap();
        let (cert, key) = renewed.server.identity.clone().unwrap();
        pair.write(&cert, &key).unwrap();
        let fresh = Certificates::prepare(&folder).unwrap();
        assert_ne!(read(&fresh.server)[1], pair.cert);
    }
}
