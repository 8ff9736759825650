//! Bearer tokens for HTTP. PD stores only their hashes.

use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom, SystemRandom};
use yadkv_tls::hex;

pub(crate) const PREFIX: &str = "yadkv-";

/// Returns a new token, or `None` if the operating system provides no randomness.
pub fn generate() -> Option<String> {
    let mut secret = [0; 32];
    SystemRandom::new().fill(&mut secret).ok()?;
    Some(format!("{PREFIX}{}", hex(&secret)))
}

pub fn hash(token: &str) -> String {
    hex(digest(&SHA256, token.as_bytes()).as_ref())
}
