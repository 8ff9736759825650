//! The systems that yadkv is compared with, each a [`yadkv_load::targets::Target`].

pub mod echo;
pub mod etcd;
pub mod floor;
pub mod null;
mod process;
pub mod redis;
pub(crate) mod serve;
pub mod tikv;
