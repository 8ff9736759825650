//! Divides a server's bytes, queues and threads among its connections, so that a slow or greedy client hurts only itself.
//!
//! Nothing is configured, and nobody needs to know how many clients there are. Two rules do all the work:
//!
//! - **Amounts.** A client may take more only while it holds less than four times what is still free ([`has_room`]). One
//!   client so gets four fifths, and any number of greedy ones leave some room for one that holds little.
//! - **Order.** A [`FairQueue`] serves the item that would finish first if all clients were served at the same rate.
//!
//! A [`Budget`] applies both to bytes. [`Unsent`] has the budgets of the responses that clients have not read, and closes
//! the connections that hold on to them. A response that cannot be refused waits for its room with a [`Reservation`].
//!
//! An [`Admission`] is a fair queue that refuses what has waited too long. A [`TokenBucket`] does the arithmetic of every
//! rate limit.

mod admission;
mod budget;
mod client;
mod queue;
mod reservation;
mod token_bucket;
mod unsent;

pub use admission::{Admission, Claim};
pub use budget::{Budget, Held, Share, has_room};
pub use client::{Client, ClientId, Observer, Resource};
pub use queue::{FairQueue, Priority};
pub use reservation::{Pinned, Reservation};
pub use token_bucket::TokenBucket;
pub use unsent::{Outbox, Unsent};
