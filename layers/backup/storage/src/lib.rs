//! Backup destinations: a directory or S3-compatible storage, with optional encryption.
//!
//! A [`Destination`] is a part of a store's configuration, or comes from the flags of a `--local`
//! command. It names files that hold secrets and never the secrets themselves, because a store shows its
//! configuration to operators.

mod credentials;
mod destination;
mod directory;
mod encryption;
mod failure;
mod objects;
mod s3;
mod scratch;
mod secret_file;

pub use destination::{Connection, Destination};
pub use directory::Access;
pub use scratch::Scratch;
