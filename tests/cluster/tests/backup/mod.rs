//! Backup, restore, bulk import and migration, with real servers and the command line.

mod continuous;
mod corruption;
mod encryption;
mod failures;
mod golden;
mod incremental;
mod local;
mod migrate;
mod stores;
mod transfer;
