//! Hashes passwords with Argon2id, on threads that serve no requests.
//!
//! After a restart, all clients log in at once, and most with the same few passwords. Logins therefore wait for their
//! turn, and a password that has matched its hash is not hashed again. A wrong one always is.

use crate::secret::random_secret;
use argon2::{Argon2, PasswordHasher, PasswordVerifier};
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use ring::hmac;
use std::collections::HashSet;
use std::sync::LazyLock;
use yadkv_etcd_core::{Code, Error, Passwords, Result};
use yadkv_fair::{Budget, Client, Resource};

/// The hashes that wait or run. Further logins get etcd's error for too many requests.
const WAITING_MAX: usize = 1 << 17;
/// The number of matches that are remembered. All are forgotten when there is one more.
const MATCHES_MAX: usize = 4096;
const SALT_BYTES: usize = 16;
/// The amount of one hash in a budget. It is too large to be granted beyond the budget.
const HASH: usize = 16 << 10;

static WAITING: LazyLock<Budget> = LazyLock::new(|| Budget::new(WAITING_MAX * HASH));
/// Anyone can ask for a login, so hashes get only half of the cores. Each takes 19 MiB.
static RUNNING: LazyLock<Budget> = LazyLock::new(|| {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    Budget::new(cores.div_ceil(2) * HASH)
});

static MATCHES: LazyLock<Matches> = LazyLock::new(|| Matches {
    key: random_secret()
        .ok()
        .map(|secret| hmac::Key::new(hmac::HMAC_SHA256, &secret)),
    known: Mutex::default(),
});

/// The pairs of a hash and a password that have matched, each as a digest under a key that only this process has.
struct Matches {
    /// Without randomness, nothing is remembered.
    key: Option<hmac::Key>,
    known: Mutex<HashSet<Vec<u8>>>,
}

impl Matches {
    fn digest(&self, password: &str, hash: &str) -> Option<Vec<u8>> {
        // No hash has a NUL, so the text determines both parts.
        let text = format!("{hash}\0{password}");
        Some(
            hmac::sign(self.key.as_ref()?, text.as_bytes())
                .as_ref()
                .to_vec(),
        )
    }

    fn contains(&self, digest: Option<&Vec<u8>>) -> bool {
        digest.is_some_and(|digest| self.known.lock().contains(digest))
    }

    fn insert(&self, digest: Option<Vec<u8>>) {
        let mut known = self.known.lock();
        if known.len() >= MATCHES_MAX {
            known.clear();
        }
        known.extend(digest);
    }
}

/// Hashes within the share of a connection. The default is for the process itself.
#[derive(Default)]
pub struct Argon2Passwords(pub(crate) Client);

fn failed(error: impl std::fmt::Display) -> Error {
    Error::relayed(
        Code::INTERNAL,
        format!("yadkv: cannot hash a password: {error}"),
    )
}

async fn in_turn<T: Send + 'static>(
    client: Client,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let Some(_waiting) = WAITING.share(&client).try_take(HASH) else {
        client.note_held_back(Resource::Requests);
        return Err(Error::TooManyRequests);
    };
    let running = RUNNING.share(&client).take(HASH).await;
    // The thread holds the permit, because it goes on if the client gives up.
    let thread = tokio::task::spawn_blocking(move || {
        let _running = running;
        work()
    });
    thread.await.map_err(failed)?
}

impl Passwords for Argon2Passwords {
    fn hash(&self, password: String) -> BoxFuture<'static, Result<String>> {
        in_turn(self.0.clone(), move || {
            let random = random_secret().map_err(failed)?;
            let salt = &random[..SALT_BYTES];
            let hash = Argon2::default().hash_password_with_salt(password.as_bytes(), salt);
            Ok(hash.map_err(failed)?.to_string())
        })
        .boxed()
    }

    fn matches(&self, password: String, hash: String) -> BoxFuture<'static, Result<bool>> {
        let digest = MATCHES.digest(&password, &hash);
        if MATCHES.contains(digest.as_ref()) {
            return std::future::ready(Ok(true)).boxed();
        }
        in_turn(self.0.clone(), move || {
            // Another login with this password may have had its turn meanwhile.
            if MATCHES.contains(digest.as_ref()) {
                return Ok(true);
            }
            let hash = argon2::PasswordHash::new(&hash).map_err(failed)?;
            let verified = Argon2::default().verify_password(password.as_bytes(), &hash);
            if verified.is_ok() {
                MATCHES.insert(digest);
            }
            Ok(verified.is_ok())
        })
        .boxed()
    }
}
