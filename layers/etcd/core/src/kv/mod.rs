//! The semantics of ranges and transactions. A put or a deletion is a transaction with one operation.
//!
//! A transaction passes through four steps, none of which waits for a store:
//!
//! 1. [`validate`] checks what does not depend on the data.
//! 2. [`plan()`] decides all comparisons on the state before the request, and checks the chosen branches.
//! 3. [`execute`] runs the operations in order. Each sees those before it, and all changes share one revision.
//! 4. The resulting [`Draft`] names the values that its response needs, which the caller reads afterwards.

mod allowance;
mod draft;
pub(crate) mod estimate;
pub(crate) mod execute;
mod plan;
mod selection;
mod staged;
pub(crate) mod validate;

pub(crate) use draft::Draft;
pub(crate) use plan::{Blocked, View, plan};
pub(crate) use selection::{Chunk, Selection};
pub(crate) use staged::Staged;
