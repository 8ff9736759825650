//! The JSON of the admin API. The servers serialize these types and the command line deserializes them, or the
//! reverse for the request bodies, whose names end in `Body`. Routes are below `/pd/api/v1` unless a module names
//! another place. Shapes that only pd-ctl or the console read are not here.
//!
//! # Compatibility
//!
//! Released JSON never changes, and the command line must read older and newer servers during a rolling upgrade:
//!
//! - A field is required only if every release that has its route sends it. A new field is an `Option`, or has a
//!   default.
//! - A response may have unknown fields. [`Verbatim`] keeps them where the command line prints a response with
//!   `--json`. A request body may not, because an ignored option would change more than the caller has asked for.
//! - An `Option` is written as `null`, unless its field is marked to be skipped.
//! - The keys of an object are sorted. Convert a value with [`serde_json::json!`] before writing it, because serde
//!   alone writes the fields in the order of their declaration.
//!
//! `tests/golden` pins each shape.

pub mod access;
pub mod activity;
pub mod backup;
pub mod balance;
pub mod certificate;
pub mod contention;
pub mod front;
pub mod gc;
pub mod key;
pub mod keyspace;
pub mod member;
pub mod operator;
pub mod region;
pub mod replica;
pub mod rule;
pub mod server;
pub mod size;
pub mod store;
pub mod units;
mod verbatim;
pub mod watch;

pub use verbatim::Verbatim;
