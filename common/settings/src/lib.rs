//! Configuration support that PD and the stores share: parsing, online changes, and the access
//! checks of their HTTP endpoints.
//!
//! An online change passes the same validation as a start. It lasts until the server restarts,
//! because servers never write the operator's configuration file.

pub mod address;
pub mod cross_site;
pub mod live;
pub mod local;
pub mod page;
pub mod size;
pub mod written;
