//! The pure parts of disaster recovery: the [`plan`] for regions that have lost their quorum, and the
//! state of a PD that is [rebuilt](rebuild) from the stores.

pub mod plan;
pub mod rebuild;
mod segments;
#[cfg(test)]
mod tests;
