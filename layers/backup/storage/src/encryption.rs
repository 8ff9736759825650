//! Encrypts each data file as an [age](https://age-encryption.org) file, which the `age` tool can read.
//!
//! Writing needs only public keys, so a store that takes backups cannot read them.

use crate::secret_file;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::path::Path;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;
use yadkv_backup::storage::{Decrypt, Encrypt};
use yadkv_backup::{Error, Result};

type Recipient = Box<dyn age::Recipient + Send + Sync>;
type Identity = Box<dyn age::Identity + Send + Sync>;

struct Recipients {
    keys: Vec<Recipient>,
    hash: u64,
}

struct Identities(Vec<Identity>);

/// Parses public keys. Returns `None` if there are none.
pub(crate) fn recipients(keys: &[String]) -> Result<Option<Arc<dyn Encrypt>>> {
    if keys.is_empty() {
        return Ok(None);
    }
    // The error does not repeat the text, because it may be a private key.
    let parsed: Option<_> = keys.iter().map(|key| parse_recipient(key.trim())).collect();
    let parsed = parsed.ok_or_else(|| {
        Error::Refused(
            "a recipient is an age public key, which starts with age1: see `age-keygen`".into(),
        )
    })?;
    // Neither the order nor the case of the keys matters.
    let set = BTreeSet::from_iter(keys.iter().map(|key| key.trim().to_ascii_lowercase()));
    let recipients = Recipients {
        keys: parsed,
        hash: xxh3_64(Vec::from_iter(set).join(" ").as_bytes()).max(1),
    };
    // age refuses to mix post-quantum and classic keys.
    recipients.encrypt(&[]).map_err(|error| {
        Error::Refused(format!("the recipients cannot be used together: {error}"))
    })?;
    Ok(Some(Arc::new(recipients)))
}

#[expect(deprecated, reason = "`age-keygen` creates X25519 keys by default")]
fn parse_recipient(key: &str) -> Option<Recipient> {
    match key.parse::<age::x25519::Recipient>() {
        Ok(classic) => Some(Box::new(classic)),
        Err(_) => Some(Box::new(key.parse::<age::pq::Recipient>().ok()?)),
    }
}

fn parse_identity(key: &str) -> Option<Identity> {
    match key.parse::<age::x25519::Identity>() {
        Ok(classic) => Some(Box::new(classic)),
        Err(_) => Some(Box::new(key.parse::<age::pq::Identity>().ok()?)),
    }
}

/// Reads the private keys in a file that `age-keygen` has written. Returns `None` for an empty path.
pub(crate) fn identities(path: &Path) -> Result<Option<Arc<dyn Decrypt>>> {
    if path.as_os_str().is_empty() {
        return Ok(None);
    }
    let text = secret_file::read(path)?;
    let lines = text
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    match lines.map(parse_identity).collect::<Option<Vec<_>>>() {
        Some(keys) if !keys.is_empty() => Ok(Some(Arc::new(Identities(keys)))),
        _ => Err(Error::Refused(format!(
            "{}: expected age private keys, which start with AGE-SECRET-KEY-, one per line",
            path.display()
        ))),
    }
}

impl Encrypt for Recipients {
    fn encrypt(&self, plain: &[u8]) -> std::result::Result<Bytes, String> {
        let recipients = self.keys.iter().map(|key| &**key as &dyn age::Recipient);
        let encryptor =
            age::Encryptor::with_recipients(recipients).map_err(|error| error.to_string())?;
        // Each 64 KiB chunk grows by a tag, and the header by a stanza for each recipient.
        let output = Vec::with_capacity(plain.len() + plain.len() / 1024 + 4096);
        let encrypted = encryptor.wrap_output(output).and_then(|mut writer| {
            writer.write_all(plain)?;
            writer.finish()
        });
        encrypted
            .map(Bytes::from)
            .map_err(|error| error.to_string())
    }

    fn recipients(&self) -> u64 {
        self.hash
    }
}

impl Decrypt for Identities {
    fn decrypt(&self, encrypted: &[u8]) -> std::result::Result<Bytes, String> {
        let identities = self.0.iter().map(|key| &**key as &dyn age::Identity);
        let reader =
            age::Decryptor::new_buffered(encrypted).and_then(|file| file.decrypt(identities));
        let mut reader = reader.map_err(|error| match error {
            age::DecryptError::NoMatchingKeys => {
                "the identity is not one of its recipients".to_owned()
            }
            other => other.to_string(),
        })?;
        let mut plain = Vec::with_capacity(encrypted.len());
        reader
            .read_to_end(&mut plain)
            .map_err(|error| error.to_string())?;
        Ok(plain.into())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, deprecated)]
mod tests {
    use super::*;

    #[test]
    fn post_quantum_keys_work_but_not_together_with_classic_ones() {
        let identity = age::pq::Identity::generate();
        let key = identity.to_public().to_string();
        let encrypted = recipients(std::slice::from_ref(&key))
            .unwrap()
            .unwrap()
            .encrypt(b"rows")
            .unwrap();
        let identity = parse_identity(age::secrecy::ExposeSecret::expose_secret(
            &identity.to_string(),
        ))
        .unwrap();
        assert_eq!(
            Identities(vec![identity]).decrypt(&encrypted).unwrap(),
            "rows"
        );
        let classic = age::x25519::Identity::generate().to_public().to_string();
        let refusal = recipients(&[key, classic]).err().unwrap().to_string();
        assert!(refusal.contains("cannot be used together"), "{refusal}");
    }
}
