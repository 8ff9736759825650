//! The integration tests of the generated dashboards, rules and pages.
#![allow(clippy::unwrap_used)]

mod expressions;
mod files;
mod runbooks;
