//! Tests that keep the manual's CLI and configuration references equal to the code.
//!
//! `UPDATE_GOLDENFILES=1 cargo test -p yadkv-cli reference` regenerates both pages.
#![allow(clippy::unwrap_used)]

mod commands;
mod page;
mod settings;
