//! The procedures of the manual's "Disaster recovery" page, on real servers under a bank workload.

mod addresses;
mod bank;
mod dump;
mod fixture;
mod gc_barrier;
mod lost_pd;
mod lost_stores;
