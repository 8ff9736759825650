//! S3 credentials from the environment, or from a file that may be rotated while a job runs.

use crate::secret_file;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use yadkv_backup::{Error, Result};

/// The names of the three values. The environment has them in upper case.
const NAMES: [&str; 3] = [
    "aws_access_key_id",
    "aws_secret_access_key",
    "aws_session_token",
];

/// The time for which requests use what was read from the file.
const REREAD_INTERVAL: Duration = Duration::from_secs(1);

#[derive(PartialEq, Eq)]
pub(crate) struct Credentials {
    key_id: String,
    secret: String,
    session_token: Option<String>,
}

impl From<Credentials> for AwsCredential {
    fn from(credentials: Credentials) -> Self {
        Self {
            key_id: credentials.key_id,
            secret_key: credentials.secret,
            token: credentials.session_token,
        }
    }
}

/// Provides the credentials that a file has now.
#[derive(Debug)]
pub(crate) struct CredentialsFile {
    path: PathBuf,
    last: Mutex<Reading>,
}

#[derive(Debug)]
struct Reading {
    credential: Arc<AwsCredential>,
    at: Instant,
}

impl CredentialsFile {
    pub(crate) fn open(path: &Path) -> Result<Self> {
        let reading = Reading {
            credential: Arc::new(Credentials::from_file(path)?.into()),
            at: Instant::now(),
        };
        Ok(Self {
            path: path.to_owned(),
            last: Mutex::new(reading),
        })
    }
}

#[async_trait::async_trait]
impl CredentialProvider for CredentialsFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let mut last = self.last.lock();
        if last.at.elapsed() >= REREAD_INTERVAL {
            last.at = Instant::now();
            match Credentials::from_file(&self.path) {
                Ok(credentials) => last.credential = Arc::new(credentials.into()),
                // The file may be in the middle of being rewritten.
                Err(error) => tracing::warn!(%error, "using the previous S3 credentials"),
            }
        }
        Ok(last.credential.clone())
    }
}

impl Credentials {
    pub(crate) fn from_environment() -> Option<Self> {
        Self::from_values(NAMES.map(|name| std::env::var(name.to_uppercase()).ok()))
    }

    fn from_file(path: &Path) -> Result<Self> {
        parse(&secret_file::read(path)?).ok_or_else(|| {
            let [key_id, secret, _] = NAMES;
            Error::Refused(format!(
                "{}: expected lines that set {key_id} and {secret} to ASCII text, at the top or under [default]",
                path.display()
            ))
        })
    }

    /// The values go into HTTP headers, so they must be printable ASCII.
    fn from_values(values: [Option<String>; 3]) -> Option<Self> {
        let [key_id, secret, session_token] =
            values.map(|value| value.filter(|value| !value.is_empty()));
        let is_printable = |value: &String| value.bytes().all(|byte| byte.is_ascii_graphic());
        if ![&key_id, &secret, &session_token]
            .into_iter()
            .flatten()
            .all(is_printable)
        {
            return None;
        }
        Some(Self {
            key_id: key_id?,
            secret: secret?,
            session_token,
        })
    }
}

/// Reads the default profile of an AWS credentials file, or a file of environment variables.
fn parse(text: &str) -> Option<Credentials> {
    let mut values = [None, None, None];
    let mut is_default = true;
    for line in text.lines().map(str::trim) {
        if line.starts_with('[') {
            is_default = line == "[default]";
        } else if is_default && let Some((name, value)) = line.split_once('=') {
            let name = name.trim_start_matches("export ").trim();
            if let Some(position) = NAMES
                .iter()
                .position(|known| known.eq_ignore_ascii_case(name))
            {
                values[position] = Some(value.trim().trim_matches(['"', '\'']).to_owned());
            }
        }
    }
    Credentials::from_values(values)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn only_the_default_profile_counts(key_id in "[A-Z0-9]{1,20}", secret in "[a-zA-Z0-9/+=]{1,40}", noise in "#.*") {
            let expected = Some(Credentials { key_id: key_id.clone(), secret: secret.clone(), session_token: None });
            let other = "[other]\naws_access_key_id = X\naws_secret_access_key = Y\n";
            let profile = format!("{other}[default]\n{noise}\naws_access_key_id = {key_id}\naws_secret_access_key={secret} \n{other}");
            let shell = format!("export AWS_ACCESS_KEY_ID={key_id}\nAWS_SECRET_ACCESS_KEY=\"{secret}\"");
            prop_assert!(parse(&profile) == expected && parse(&shell) == expected);
            prop_assert!(parse(other).is_none() && parse(&shell.replace('=', "=é")).is_none());
        }
    }
}
