//! The file format of `import` and `export`, and the detection of the variants that other programs write.
//!
//! An import opens a [`source::Source`], lets [`detect_format`] validate it and choose its
//! quoting, and then reads its [`tsv::Records`]. This crate only reads and formats
//! text. The commands write the records to a cluster.

mod decode;
pub mod detect_format;
mod error;
mod heading;
mod quoted;
pub mod source;
pub mod tsv;

pub use decode::Charset;
pub use error::{Error, Result};
