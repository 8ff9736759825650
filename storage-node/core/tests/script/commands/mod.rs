//! Script commands and response formatting.

mod configure;
mod disk;
pub(crate) mod show;
mod size;
