//! What a server does with its own process: CPU and heap profiles, and the kernel's scheduling policy.
//!
//! Both affect every thread, so the `pd` and `store` commands set them up, not the servers' libraries.

pub mod profile;
pub mod scheduling;
