//! Connects to S3-compatible storage.
//!
//! Without credentials, `object_store` would ask the cloud's metadata service for some. This module
//! refuses instead, unless the destination opts in.

use crate::credentials::Credentials;
use object_store::aws::AmazonS3Builder;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientOptions, ObjectStore, RetryConfig};
use std::time::Duration;
use yadkv_backup::{Error, Result};

pub(crate) const SCHEME: &str = "s3://";
/// The time for one request, in which a data file needs about 1 Mbit/s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// The retries of one request. The coordinator retries the whole task too.
const RETRIES_MAX: usize = 5;
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// The S3 fields of a destination.
pub(crate) struct Bucket<'a> {
    pub(crate) url: &'a str,
    pub(crate) endpoint: &'a str,
    pub(crate) region: &'a str,
    pub(crate) credentials_file: &'a std::path::Path,
    pub(crate) instance_credentials: bool,
}

impl Bucket<'_> {
    pub(crate) fn validate(&self) -> Result<()> {
        self.name_and_prefix()?;
        check_server(self.endpoint, self.region)
    }

    pub(crate) fn connect(&self) -> Result<Box<dyn ObjectStore>> {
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
        let retry = RetryConfig {
            max_retries: RETRIES_MAX,
            retry_timeout: RETRY_TIMEOUT,
            ..RetryConfig::default()
        };
        let mut builder = self
            .authenticated()?
            .with_bucket_name(bucket)
            .with_client_options(options)
            .with_retry(retry);
        if !endpoint.is_empty() {
            builder = builder.with_endpoint(endpoint);
        }
        if !region.is_empty() {
            builder = builder.with_region(region);
        }
        let store = builder
            .build()
            .map_err(|error| self.refused(&error.to_string()))?;
        Ok(Box::new(PrefixStore::new(store, prefix)))
    }

    fn authenticated(&self) -> Result<AmazonS3Builder> {
        let credentials = match self.credentials_file.as_os_str().is_empty() {
            false => Credentials::from_file(self.credentials_file)?,
            true if self.instance_credentials => return Ok(AmazonS3Builder::from_env()),
            true => Credentials::from_environment().ok_or_else(|| {
                self.refused(
                    "there are no credentials: name a credentials file, set AWS_ACCESS_KEY_ID and \
                     AWS_SECRET_ACCESS_KEY, or allow instance credentials",
                )
            })?,
        };
        let builder = AmazonS3Builder::new()
            .with_access_key_id(credentials.key_id)
            .with_secret_access_key(credentials.secret);
        Ok(credentials
            .session_token
            .into_iter()
            .fold(builder, AmazonS3Builder::with_token))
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
