//! An in-memory object store, for tests and the simulation.

use super::{Listing, ObjectInfo, Storage, too_large};
use crate::error::Result;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The objects by name. All of them count as written at time 0.
#[derive(Debug, Default)]
pub struct Memory(pub Mutex<BTreeMap<String, Bytes>>);

impl Storage for Memory {
    fn get<'a>(&'a self, name: &'a str, size_max: u64) -> BoxFuture<'a, Result<Option<Bytes>>> {
        let found = match self.0.lock().get(name) {
            Some(bytes) if bytes.len() as u64 > size_max => {
                Err(too_large(name, bytes.len() as u64, size_max))
            }
            found => Ok(found.cloned()),
        };
        ready(found).boxed()
    }

    fn put<'a>(&'a self, name: &'a str, bytes: Bytes) -> BoxFuture<'a, Result<()>> {
        self.0.lock().insert(name.to_owned(), bytes);
        ready(Ok(())).boxed()
    }

    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> BoxFuture<'a, Result<bool>> {
        let mut objects = self.0.lock();
        let is_new = !objects.contains_key(name);
        objects.entry(name.to_owned()).or_insert(bytes);
        ready(Ok(is_new)).boxed()
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        self.0.lock().remove(name);
        ready(Ok(())).boxed()
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Listing>> {
        let mut listing = Listing::default();
        let prefix = format!("{folder}/");
        for (name, bytes) in self.0.lock().iter() {
            match name
                .strip_prefix(&prefix)
                .map(|name| (name, name.split_once('/')))
            {
                Some((_, Some((folder, _)))) => listing.folders.push(folder.to_owned()),
                Some((name, None)) => listing.objects.push(ObjectInfo {
                    name: name.to_owned(),
                    size: bytes.len() as u64,
                    modified_ms: 0,
                }),
                None => {}
            }
        }
        listing.folders.dedup();
        ready(Ok(listing)).boxed()
    }
}
