//! Region splits. Stores execute them; PD requests some and records all.
//!
//! A client asks for split keys through [`request`] and spreads the result with [`scatter`].
//! Whatever caused a split, the store obtains ids and reports the new regions through [`report`].
//! The scheduler requests the splits of hot regions and at placement rule boundaries.

pub(crate) mod report;
pub(crate) mod request;
pub(crate) mod scatter;
