//! Connects to S3-compatible storage.
//!
//! Without credentials, `object_store` would ask the cloud's metadata service for some. This module
//! refuses instead, unless the destination opts in.

use crate::credentials::{Credentials, CredentialsFile};
use crate::objects::Objects;
use crate::secret_file;
use object_store::aws::{AmazonS3Builder, AwsCredentialProvider, Checksum};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{Certificate, ClientOptions, RetryConfig, StaticCredentialProvider};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use yadkv_backup::{Error, Result};

pub(crate) const SCHEME: &str = "s3://";
/// The time for one request, in which a data file needs about 1 Mbit/s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// The immediate retries of one request. Jobs then wait and retry for much longer.
const RETRIES_MAX: usize = 5;
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// The S3 fields of a destination.
pub(crate) struct Bucket<'a> {
    pub(crate) url: &'a str,
    pub(crate) endpoint: &'a str,
    pub(crate) region: &'a str,
    pub(crate) credentials_file: &'a std::path::Path,
    pub(crate) instance_credentials: bool,
    pub(crate) ca_file: &'a std::path::Path,
    pub(crate) virtual_hosted: bool,
}

impl Bucket<'_> {
    pub(crate) fn validate(&self) -> Result<()> {
        let (bucket, _) = self.name_and_prefix()?;
        check_server(self.endpoint, self.region)?;
        self.bucket_endpoint(self.endpoint, bucket).map(drop)
    }

    /// Returns the text of the file with the server's CA certificates, if there is one.
    pub(crate) fn read_ca(&self) -> Result<Option<String>> {
        let mut path = self.ca_file.to_owned();
        if path.as_os_str().is_empty() {
            path = PathBuf::from(std::env::var_os("AWS_CA_BUNDLE").unwrap_or_default());
        }
        if path.as_os_str().is_empty() {
            return Ok(None);
        }
        secret_file::read(&path).map(Some)
    }

    pub(crate) fn connect(&self, ca: Option<&str>) -> Result<Objects> {
        let (bucket, prefix) = self.name_and_prefix()?;
        let or_variable = |value: &str, name| match value {
            "" => std::env::var(name).unwrap_or_default(),
            value => value.to_owned(),
        };
        let endpoint = or_variable(self.endpoint, "AWS_ENDPOINT_URL");
        let region = or_variable(self.region, "AWS_REGION");
        check_server(&endpoint, &region)?;
        let is_plain = endpoint.starts_with("http://");
        let mut options = ClientOptions::new()
            .with_timeout(REQUEST_TIMEOUT)
            .with_allow_http(is_plain);
        if is_plain {
            // A minimal container image has no CA certificates, and this connection needs none.
            options = options.with_no_system_certificates(true);
        }
        if let Some(pem) = ca {
            let certificates = Certificate::from_pem_bundle(pem.as_bytes()).unwrap_or_default();
            if certificates.is_empty() {
                return Err(self.refused("its CA file has no certificate in PEM format"));
            }
            options = certificates
                .into_iter()
                .fold(options, ClientOptions::with_root_certificate);
        }
        let retry = RetryConfig {
            max_retries: RETRIES_MAX,
            retry_timeout: RETRY_TIMEOUT,
            ..RetryConfig::default()
        };
        let mut builder = self
            .authenticated()?
            .with_bucket_name(bucket)
            .with_client_options(options)
            .with_retry(retry)
            // Objects are deleted one at a time anyway, and some servers lack DeleteObjects.
            .with_disable_bulk_delete(true);
        // With instance credentials, the environment may have chosen this already.
        if self.virtual_hosted {
            builder = builder.with_virtual_hosted_style_request(true);
        }
        if !endpoint.is_empty() {
            builder = builder.with_endpoint(self.bucket_endpoint(&endpoint, bucket)?);
        }
        if !region.is_empty() {
            builder = builder.with_region(region);
        }
        let build = |builder: AmazonS3Builder| {
            builder
                .build()
                .map_err(|error| self.refused(&error.to_string()))
        };
        let store = build(builder.clone())?;
        // Both clients share the credentials, so that a metadata service is asked only once.
        let builder = builder.with_credentials(store.credentials().clone());
        let with_checksums = build(builder.with_checksum_algorithm(Checksum::SHA256))?;
        Ok(Objects::in_bucket(
            Box::new(PrefixStore::new(store, prefix.clone())),
            Box::new(PrefixStore::new(with_checksums, prefix)),
            self.url.to_owned(),
        ))
    }

    /// Returns the endpoint as `object_store` needs it, which is with the bucket in its host if it is virtual-hosted.
    fn bucket_endpoint(&self, endpoint: &str, bucket: &str) -> Result<String> {
        if !self.virtual_hosted || endpoint.is_empty() {
            return Ok(endpoint.to_owned());
        }
        let has_name = url::Url::parse(endpoint).is_ok_and(|url| url.domain().is_some());
        match endpoint.trim_end_matches('/').split_once("://") {
            Some((scheme, host)) if has_name => Ok(format!("{scheme}://{bucket}.{host}")),
            _ => Err(self.refused(
                "virtual-hosted addressing needs an endpoint with a host name, not an address",
            )),
        }
    }

    fn authenticated(&self) -> Result<AmazonS3Builder> {
        let provider: AwsCredentialProvider = if !self.credentials_file.as_os_str().is_empty() {
            Arc::new(CredentialsFile::open(self.credentials_file)?)
        } else if self.instance_credentials {
            return Ok(AmazonS3Builder::from_env());
        } else {
            let credentials = Credentials::from_environment().ok_or_else(|| {
                self.refused(
                    "there are no credentials: name a credentials file, set AWS_ACCESS_KEY_ID and \
                     AWS_SECRET_ACCESS_KEY, or allow instance credentials",
                )
            })?;
            Arc::new(StaticCredentialProvider::new(credentials.into()))
        };
        Ok(AmazonS3Builder::new().with_credentials(provider))
    }

    fn name_and_prefix(&self) -> Result<(&str, Path)> {
        let rest = self.url.strip_prefix(SCHEME).unwrap_or_default();
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        if bucket.is_empty() || !is_name(bucket) {
            // The text is not repeated, because it may hold a password.
            let reason = "an S3 URL is s3://BUCKET/PREFIX, with letters, digits, \".\", \"-\" and \"_\" in the bucket";
            return Err(Error::Refused(reason.into()));
        }
        let prefix = Path::parse(prefix).map_err(|error| self.refused(&error.to_string()))?;
        Ok((bucket, prefix))
    }

    fn refused(&self, reason: &str) -> Error {
        Error::Refused(format!("{}: {reason}", self.url))
    }
}

/// Returns whether a bucket or region can be a part of a host name, without changing the host.
fn is_name(text: &str) -> bool {
    text.bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}

fn check_server(endpoint: &str, region: &str) -> Result<()> {
    let is_plain = |url: url::Url| {
        ["http", "https"].contains(&url.scheme())
            && (url.username(), url.password(), url.query(), url.fragment())
                == ("", None, None, None)
    };
    let is_ascii = endpoint.bytes().all(|byte| byte.is_ascii_graphic());
    let is_url = is_ascii && url::Url::parse(endpoint).is_ok_and(is_plain);
    let reason = if !endpoint.is_empty() && !is_url {
        "an S3 endpoint is http://HOST:PORT or https://HOST:PORT, without credentials"
    } else if !is_name(region) {
        "an S3 region has only letters, digits and \"-\""
    } else {
        return Ok(());
    };
    Err(Error::Refused(reason.into()))
}
