//! Checks that every released name still exists: settings, flags, routes, JSON fields, metrics,
//! alerts and SDK items.
//!
//! Each file in `pinned/` lists the released names of one kind. Before a release, run these tests
//! with `UPDATE_GOLDENFILES=1`, which adds the new names and never removes one.

mod command_line;
mod pins;
mod sdk;
mod servers;
