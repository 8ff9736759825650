//! Access control without I/O: the authorization of requests, and the quotas of tenants.
//!
//! A **principal** is the name in a client's certificate. The **policy** grants roles to principals.
//! PD replicates it, and each server compiles it into a [`Table`], which has the [`Rights`] of every
//! principal. While the policy is enforced, a principal that is not an admin is a [`Tenant`].
//!
//! | module | responsibility |
//! |---|---|
//! | [`policy`] | validates and applies changes of the policy |
//! | [`routes`] | classifies HTTP routes and gRPC paths |
//! | [`store`], [`pd`] | classify the requests of a store and of PD, in exhaustive matches |
//! | [`responses`] | finds the foreign keys and locks in a store's response |
//! | [`quota`] | token buckets, and the division of a rate among stores |
//!
//! Grants only allow. The server's own settings say which certificates are **nodes**, so no policy can
//! stop replication or lock the cluster's owner out.

mod keys;
pub mod pd;
pub mod policy;
pub mod quota;
pub mod responses;
mod rights;
pub mod routes;
pub mod store;
mod table;

pub use rights::{Refusal, Requirement, Rights, Tenant};
pub use table::{Credential, Table};
