//! The patterns that a service needs from the SDK, with default options.

mod pages;
mod run;
