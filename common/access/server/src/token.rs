//! Bearer tokens for HTTP. PD stores only their hashes.

use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom, SystemRandom};

pub(crate) const PREFIX: &str = "yadkv-";

/// Returns a new token, or `None` if the operating system provides no randomness.
pub fn generate() -> Option<String> {
    let mut secret = [0; 32];
    SystemRandom::new().fill(&mut secret).ok()?;
    Some(format!("{PREFIX}{}", hex::encode(secret)))
}

pub fn hash(token: &str) -> String {
    hex::encode(digest(&SHA256, token.as_bytes()))
}
