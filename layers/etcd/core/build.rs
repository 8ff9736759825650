//! Compiles `proto/*.proto`, and keeps their descriptors for the JSON gateway.
#![allow(
    clippy::disallowed_methods,
    reason = "a build script is not part of the core"
)]

use prost::Message;
use std::error::Error;
use std::path::PathBuf;

/// These import all others.
const FILES: [&str; 6] = [
    "cluster.proto",
    "election.proto",
    "front.proto",
    "lock.proto",
    "snapshot.proto",
    "watch.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    let root = PathBuf::from(std::env::var("CARGO_MANIFEST_DIR")?).join("proto");
    println!("cargo:rerun-if-changed={}", root.display());
    let descriptors = protox::compile(FILES, [&root])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    let mut config = tonic_prost_build::Config::new();
    config.bytes(["."]).enable_type_names();
    config.compile_fds(descriptors)?;
    Ok(())
}
