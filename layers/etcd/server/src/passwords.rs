//! Hashes passwords with Argon2id, on threads that serve no requests.

use crate::secret::random_secret;
use argon2::{Argon2, PasswordHasher, PasswordVerifier};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::sync::LazyLock;
use tokio::sync::Semaphore;
use yadkv_etcd_core::{Code, Error, Passwords, Result};

/// The hashes that wait or run. Further logins get etcd's error for too many requests.
const WAITING_MAX: usize = 1024;
const SALT_BYTES: usize = 16;

static WAITING: Semaphore = Semaphore::const_new(WAITING_MAX);
/// Anyone can ask for a login, so hashes get only half of the cores. Each takes 19 MiB.
static RUNNING: LazyLock<Semaphore> = LazyLock::new(|| {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    Semaphore::new(cores.div_ceil(2))
});

pub struct Argon2Passwords;

fn failed(error: impl std::fmt::Display) -> Error {
    Error::relayed(
        Code::INTERNAL,
        format!("yadkv: cannot hash a password: {error}"),
    )
}

async fn in_turn<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let _waiting = WAITING.try_acquire().map_err(|_| Error::TooManyRequests)?;
    let running = RUNNING.acquire().await.map_err(failed)?;
    // The thread holds the permit, because it goes on if the client gives up.
    let thread = tokio::task::spawn_blocking(move || {
        let _running = running;
        work()
    });
    thread.await.map_err(failed)?
}

impl Passwords for Argon2Passwords {
    fn hash(&self, password: String) -> BoxFuture<'static, Result<String>> {
        in_turn(move || {
            let random = random_secret().map_err(failed)?;
            let salt = &random[..SALT_BYTES];
            let hash = Argon2::default().hash_password_with_salt(password.as_bytes(), salt);
            Ok(hash.map_err(failed)?.to_string())
        })
        .boxed()
    }

    fn matches(&self, password: String, hash: String) -> BoxFuture<'static, Result<bool>> {
        in_turn(move || {
            let hash = argon2::PasswordHash::new(&hash).map_err(failed)?;
            let verified = Argon2::default().verify_password(password.as_bytes(), &hash);
            Ok(verified.is_ok())
        })
        .boxed()
    }
}
