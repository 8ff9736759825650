//! The procedures of the manual's "Disaster recovery" page, and the mistakes around them, on real servers.

mod addresses;
mod bank;
mod dump;
mod fixture;
mod fronts;
mod gc_barrier;
mod last_copy;
mod lost_pd;
mod lost_stores;
mod old_pd;
mod old_stores;
mod whole_copy;
