//! [`Storage`] over the `object_store` crate.

use crate::directory::{Access, Directory};
use crate::failure;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode};
use std::sync::atomic::{AtomicBool, Ordering};
use yadkv_backup::storage::{Listing, ObjectInfo, Storage, too_large};
use yadkv_backup::{Error, Result};

pub(crate) struct Objects {
    store: Box<dyn ObjectStore>,
    /// The directory or URL, for messages.
    location: String,
    kind: Kind,
}

enum Kind {
    Directory(Directory),
    Bucket {
        /// The same bucket, with a checksum in every write. Object Lock requires one, but some servers reject it.
        with_checksums: Box<dyn ObjectStore>,
        needs_checksums: AtomicBool,
    },
}

impl Objects {
    pub(crate) fn in_bucket(
        store: Box<dyn ObjectStore>,
        with_checksums: Box<dyn ObjectStore>,
        location: String,
    ) -> Self {
        let kind = Kind::Bucket {
            with_checksums,
            needs_checksums: false.into(),
        };
        Self {
            store,
            location,
            kind,
        }
    }

    pub(crate) fn in_directory(path: &std::path::Path, access: Access) -> Result<Self> {
        let location = path.display().to_string();
        let directory = Directory::open(path, access)?;
        let store = LocalFileSystem::new_with_prefix(path).map_err(|error| {
            failure::of_request(&format!("cannot open the directory {location}"), &error)
        })?;
        Ok(Self {
            store: Box::new(store.with_fsync(true).with_automatic_cleanup(true)),
            location,
            kind: Kind::Directory(directory),
        })
    }

    fn failure(&self, action: &str, name: &str, error: &object_store::Error) -> Error {
        failure::of_request(
            &format!("cannot {action} {name} in {}", self.location),
            error,
        )
    }

    /// Returns false if the mode forbids replacing the object, and it exists.
    async fn write(&self, name: &str, bytes: Bytes, mode: PutMode) -> Result<bool> {
        let path = Path::from(name);
        let put = |store| put(store, &path, bytes.clone(), mode.clone());
        let written = match &self.kind {
            Kind::Directory(directory) => {
                directory.prepare(name).await.map_err(|error| {
                    failure::of_io(&format!("cannot write {name} in {}", self.location), &error)
                })?;
                let written = put(&*self.store).await;
                if written.is_ok() {
                    directory.restrict(name).await;
                }
                written
            }
            Kind::Bucket {
                with_checksums,
                needs_checksums,
            } if needs_checksums.load(Ordering::Relaxed) => put(&**with_checksums).await,
            Kind::Bucket {
                with_checksums,
                needs_checksums,
            } => match put(&*self.store).await {
                // Each server has its own words for the missing checksum.
                Err(error) if failure::status(&error) == Some(400) => {
                    let again = put(&**with_checksums).await;
                    if again
                        .as_ref()
                        .is_err_and(|again| failure::status(again) == Some(400))
                    {
                        Err(error)
                    } else {
                        tracing::info!(
                            self.location,
                            "sending checksums, without which the bucket refuses writes"
                        );
                        needs_checksums.store(again.is_ok(), Ordering::Relaxed);
                        again
                    }
                }
                written => written,
            },
        };
        match written {
            Ok(()) => Ok(true),
            Err(object_store::Error::AlreadyExists { .. }) if mode == PutMode::Create => Ok(false),
            Err(error) => Err(self.failure("write", name, &error)),
        }
    }
}

async fn put(
    store: &dyn ObjectStore,
    path: &Path,
    bytes: Bytes,
    mode: PutMode,
) -> object_store::Result<()> {
    store
        .put_opts(path, bytes.into(), mode.into())
        .await
        .map(drop)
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
        async move { self.write(name, bytes, PutMode::Overwrite).await.map(drop) }.boxed()
    }

    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> BoxFuture<'a, Result<bool>> {
        self.write(name, bytes, PutMode::Create).boxed()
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
