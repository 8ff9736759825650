//! Admin commands for regions, stores and PD's own members.

pub(crate) mod decommission;
pub(crate) mod dry_run;
pub(crate) mod membership;
pub(crate) mod region;
pub(crate) mod tuning;
