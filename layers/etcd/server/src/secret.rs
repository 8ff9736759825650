//! Random bytes from the operating system, for secrets and salts.

use ring::rand::{SecureRandom, SystemRandom};

#[derive(Debug, thiserror::Error)]
#[error("the operating system provides no random numbers: allow the system call getrandom")]
pub struct NoRandomness;

pub fn random_secret() -> Result<[u8; 32], NoRandomness> {
    let mut secret = [0; 32];
    let filled = SystemRandom::new().fill(&mut secret);
    filled.map_err(|_| NoRandomness)?;
    Ok(secret)
}
