//! The definition of a destination.

use crate::directory::Access;
use crate::objects::Objects;
use crate::{encryption, s3};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use yadkv_backup::repository::Repository;
use yadkv_backup::{Error, Result};

/// The location of a repository, and the means to access it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Destination {
    /// A directory, or `s3://BUCKET/PREFIX`.
    pub url: String,
    /// The URL of the S3 server. Empty means `AWS_ENDPOINT_URL`, or else Amazon S3.
    pub endpoint: String,
    /// The S3 region. Empty means `AWS_REGION`, or else `us-east-1`.
    pub region: String,
    /// An AWS credentials file, which may be replaced at any time. Without one, the credentials come from the environment.
    pub credentials_file: PathBuf,
    /// Gets credentials from the cloud's metadata or token service. Nothing else contacts those.
    pub instance_credentials: bool,
    /// A PEM file with further CA certificates for the S3 server. Empty means `AWS_CA_BUNDLE`.
    pub ca_file: PathBuf,
    /// Puts the bucket into the host name instead of the path.
    pub virtual_hosted: bool,
    /// The age public keys for which data files are encrypted.
    pub recipients: Vec<String>,
    /// A file with age private keys, which a restore of an encrypted backup needs.
    pub identity_file: PathBuf,
}

/// The S3 client of one destination. Its users share the connections and the instance credentials.
#[derive(Default)]
pub struct Connection(Mutex<Option<Connected>>);

struct Connected {
    objects: Arc<Objects>,
    /// The CA certificates that the client trusts. It is replaced when their file changes.
    ca: Option<String>,
}

impl Destination {
    /// Returns the directory, or `None` for S3.
    pub fn directory(&self) -> Option<&Path> {
        (!self.url.starts_with(s3::SCHEME)).then(|| Path::new(&self.url))
    }

    /// Checks the fields without reading any file or contacting any server.
    pub fn validate(&self) -> Result<()> {
        encryption::recipients(&self.recipients)?;
        let reason = match self.directory() {
            None => return self.bucket().validate(),
            Some(_) if self.url.is_empty() || self.url.contains("://") => {
                "use a directory or s3://BUCKET/PREFIX"
            }
            Some(_) if !self.endpoint.is_empty() => {
                "a directory has no endpoint: use s3://BUCKET/PREFIX"
            }
            Some(_) => return Ok(()),
        };
        Err(Error::Refused(format!(
            "destination {:?}: {reason}",
            self.url
        )))
    }

    /// Reads the credentials and keys, and returns the repository. This may block on the file system.
    pub fn open(&self, access: Access) -> Result<Repository> {
        self.open_with(&Connection::default(), access)
    }

    /// As [`Self::open`], but keeps the S3 client in `connection` for the next call.
    pub fn open_with(&self, connection: &Connection, access: Access) -> Result<Repository> {
        self.validate()?;
        let objects = match self.directory() {
            Some(directory) => Arc::new(Objects::in_directory(directory, access)?),
            None => self.connect(connection)?,
        };
        Ok(Repository {
            storage: objects,
            encrypt: encryption::recipients(&self.recipients)?,
            decrypt: encryption::identities(&self.identity_file)?,
        })
    }

    fn connect(&self, connection: &Connection) -> Result<Arc<Objects>> {
        let ca = self.bucket().read_ca()?;
        let mut connected = connection.0.lock();
        if let Some(known) = connected.as_ref().filter(|known| known.ca == ca) {
            return Ok(known.objects.clone());
        }
        let objects = Arc::new(self.bucket().connect(ca.as_deref())?);
        *connected = Some(Connected {
            objects: objects.clone(),
            ca,
        });
        Ok(objects)
    }

    fn bucket(&self) -> s3::Bucket<'_> {
        s3::Bucket {
            url: &self.url,
            endpoint: &self.endpoint,
            region: &self.region,
            credentials_file: &self.credentials_file,
            instance_credentials: self.instance_credentials,
            ca_file: &self.ca_file,
            virtual_hosted: self.virtual_hosted,
        }
    }
}
