//! Decides when and where to split a region. Nothing here proposes or writes.
//!
//! [`size_tracker`] schedules a [`size_check`], for which [`measure`] picks split keys by size.
//! [`load_split`] picks them by load. All column families split at the same keys, which must
//! satisfy [`split_key`].

pub mod load_split;
pub mod measure;
pub mod size_check;
pub mod size_tracker;
pub mod split_key;
