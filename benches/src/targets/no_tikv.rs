//! A stub for builds without the `published-client` feature, whose error says how to get the real
//! target.
//!
//! The upstream client depends on its own versions of many networking crates, which would slow down
//! the first build of a playground.

use super::process::failed;
use super::{CallResult, Target};
use crate::Error;
use crate::workload::Request;
use futures::future::BoxFuture;
use yadkv_client::TlsFiles;

/// An uninhabited stand-in for the client.
pub enum Tikv {}

impl Tikv {
    /// Always fails.
    pub async fn connect(_: &str, _: Vec<u32>, _: Option<TlsFiles>) -> Result<Self, Error> {
        Self::null().await
    }

    /// Always fails.
    pub async fn null() -> Result<Self, Error> {
        let advice = "not included in this build: use `cargo build --release --package yadkv`";
        Err(failed("tikv-client", advice))
    }
}

impl Target for Tikv {
    fn name(&self) -> &'static str {
        match *self {}
    }

    fn call(&self, _: usize, _: Request) -> BoxFuture<'_, CallResult> {
        match *self {}
    }

    fn processes(&self) -> Vec<u32> {
        match *self {}
    }
}
