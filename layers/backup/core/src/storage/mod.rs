//! The interfaces to an object store and to encryption.

pub mod memory;
pub mod retry;

use crate::error::Result;
use bytes::Bytes;
use futures::future::BoxFuture;

/// A flat object store. Names are relative, with `/` between their parts.
///
/// A write is atomic, and durable once it returns. After a failure it may still take effect.
pub trait Storage: Send + Sync {
    /// Returns an object, or `None` if there is none. An object above `size_max` is reported as
    /// corrupt without being read.
    fn get<'a>(&'a self, name: &'a str, size_max: u64) -> BoxFuture<'a, Result<Option<Bytes>>>;

    /// Writes an object, replacing one with the same name.
    fn put<'a>(&'a self, name: &'a str, bytes: Bytes) -> BoxFuture<'a, Result<()>>;

    /// Writes an object unless it exists, and returns whether it did.
    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> BoxFuture<'a, Result<bool>>;

    /// Deletes an object. A missing one is not an error.
    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>>;

    /// Lists the direct children of a folder, in any order.
    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Listing>>;

    /// Returns the storage below one that waits out failures.
    fn without_retries(&self) -> Option<&dyn Storage> {
        None
    }
}

/// The content of a folder. The names omit the folder.
#[derive(Clone, Debug, Default)]
pub struct Listing {
    pub objects: Vec<ObjectInfo>,
    pub folders: Vec<String>,
}

#[derive(Clone, Debug)]
pub struct ObjectInfo {
    pub name: String,
    pub size: u64,
    /// The time of the last write, in milliseconds since the Unix epoch.
    pub modified_ms: u64,
}

/// Encrypts data files for a set of recipients.
pub trait Encrypt: Send + Sync {
    fn encrypt(&self, plain: &[u8]) -> std::result::Result<Bytes, String>;

    /// Returns a hash of the set of recipients, which is not 0.
    fn recipients(&self) -> u64;
}

/// Decrypts data files with a private key.
pub trait Decrypt: Send + Sync {
    fn decrypt(&self, encrypted: &[u8]) -> std::result::Result<Bytes, String>;
}

/// Returns the error for an object that exceeds the limit of [`Storage::get`].
pub fn too_large(name: &str, size: u64, size_max: u64) -> crate::Error {
    crate::Error::corrupt(
        name,
        format!("it has {size} bytes, but at most {size_max} are expected"),
    )
}
