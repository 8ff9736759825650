//! Configuration support that PD and the stores share: parsing, online changes, and the access
//! checks of their HTTP endpoints.
//!
//! An online change passes the same validation as a start. It lasts until the server restarts,
//! because servers never write the operator's configuration file.

pub mod address;
pub mod cross_site;
pub mod http;
pub mod live;
pub mod loopback_only;
pub mod parse;

pub use yadkv_admin_api::size;
