//! [`Storage`] over the `object_store` crate.

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode};
use yadkv_backup::storage::{Listing, ObjectInfo, Storage, too_large};
use yadkv_backup::{Error, Result};

/// The use that is made of a repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// The repository must exist.
    Existing,
    /// A missing directory is created.
    Create,
    /// As `Create`, but for files that need not survive a power loss.
    Temporary,
}

pub(crate) struct Objects {
    store: Box<dyn ObjectStore>,
    /// The directory or URL, for messages.
    location: String,
}

impl Objects {
    pub(crate) fn new(store: Box<dyn ObjectStore>, location: String) -> Self {
        Self { store, location }
    }

    pub(crate) fn in_directory(directory: &std::path::Path, access: Access) -> Result<Self> {
        let location = directory.display().to_string();
        let fail = |reason: String| {
            Error::Storage(format!("cannot open the directory {location}: {reason}"))
        };
        if access != Access::Existing {
            create_directory(directory).map_err(|error| fail(error.to_string()))?;
        }
        std::fs::read_dir(directory).map_err(|error| fail(error.to_string()))?;
        let store =
            LocalFileSystem::new_with_prefix(directory).map_err(|error| fail(error.to_string()))?;
        let store = store.with_fsync(access != Access::Temporary);
        Ok(Self::new(
            Box::new(store.with_automatic_cleanup(true)),
            location,
        ))
    }

    fn failure(&self, action: &str, name: &str, error: &object_store::Error) -> Error {
        // The outer errors repeat the name, and the innermost one has the reason.
        let mut cause: &dyn std::error::Error = error;
        while let Some(source) = cause.source() {
            cause = source;
        }
        Error::Storage(format!(
            "cannot {action} {name} in {}: {cause}",
            self.location
        ))
    }
}

/// Creates a directory and its parents, and syncs the entries that name them.
fn create_directory(directory: &std::path::Path) -> std::io::Result<()> {
    let directory = std::path::absolute(directory)?;
    let missing = directory
        .ancestors()
        .take_while(|path| !path.exists())
        .count();
    std::fs::create_dir_all(&directory)?;
    let mut parents = directory.ancestors().skip(1).take(missing);
    parents.try_for_each(|parent| std::fs::File::open(parent)?.sync_all())
}

impl Storage for Objects {
    fn get<'a>(&'a self, name: &'a str, size_max: u64) -> BoxFuture<'a, Result<Option<Bytes>>> {
        async move {
            let found = match self.store.get(&Path::from(name)).await {
                Err(object_store::Error::NotFound { .. }) => return Ok(None),
                found => found.map_err(|error| self.failure("read", name, &error))?,
            };
            if found.meta.size > size_max {
                return Err(too_large(name, found.meta.size, size_max));
            }
            found
                .bytes()
                .await
                .map(Some)
                .map_err(|error| self.failure("read", name, &error))
        }
        .boxed()
    }

    fn put<'a>(&'a self, name: &'a str, bytes: Bytes) -> BoxFuture<'a, Result<()>> {
        async move {
            let written = self.store.put(&Path::from(name), bytes.into()).await;
            written
                .map(drop)
                .map_err(|error| self.failure("write", name, &error))
        }
        .boxed()
    }

    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> BoxFuture<'a, Result<bool>> {
        async move {
            match self
                .store
                .put_opts(&Path::from(name), bytes.into(), PutMode::Create.into())
                .await
            {
                Ok(_) => Ok(true),
                Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
                Err(error) => Err(self.failure("write", name, &error)),
            }
        }
        .boxed()
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        async move {
            match self.store.delete(&Path::from(name)).await {
                Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
                Err(error) => Err(self.failure("delete", name, &error)),
            }
        }
        .boxed()
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Listing>> {
        async move {
            let listed = self
                .store
                .list_with_delimiter(Some(&Path::from(folder)))
                .await;
            let listed = listed.map_err(|error| self.failure("list", folder, &error))?;
            let name = |path: &Path| path.filename().unwrap_or_default().to_owned();
            let objects = listed.objects.iter().map(|object| ObjectInfo {
                name: name(&object.location),
                size: object.size,
                modified_ms: object
                    .last_modified
                    .timestamp_millis()
                    .try_into()
                    .unwrap_or(0),
            });
            Ok(Listing {
                objects: objects.collect(),
                folders: listed.common_prefixes.iter().map(name).collect(),
            })
        }
        .boxed()
    }
}
