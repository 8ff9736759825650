//! The patterns that a service needs from the SDK, with default options.

mod commands;
mod pages;
mod run;
