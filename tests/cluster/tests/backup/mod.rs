//! Backup, restore, bulk import and migration, with real servers and the command line.

mod continuous;
mod copies;
mod corruption;
mod damage;
mod encryption;
mod expiry;
mod failures;
mod golden;
mod incremental;
mod limits;
mod local;
mod migrate;
mod retention;
mod stores;
mod times;
mod transfer;
mod upgrade;
