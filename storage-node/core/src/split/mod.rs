//! Decides when and where to split a region. Nothing here proposes or writes.
//!
//! [`size_tracker`] schedules a [`size_check`], for which [`measure`] picks split keys by size.
//! [`load_split`] picks them by load. All column families split at the same keys, which must
//! satisfy [`split_key`].

pub mod border;
pub mod busy;
pub mod look;
pub mod measure;
