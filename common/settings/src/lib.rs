//! Configuration support that PD and the stores share: parsing, online changes, and their HTTP
//! endpoint.
//!
//! An online change passes the same validation as a start. It lasts until the server restarts,
//! because servers never write the operator's configuration file.

pub mod address;
pub mod http;
pub mod live;
pub mod parse;
pub mod removed;
pub mod timers;

pub use yadkv_admin_api::size;
