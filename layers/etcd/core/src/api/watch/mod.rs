//! `Watch`: one stream with many watchers, each a cursor into this front's history.
//!
//! A stream does its work when the transport asks for the next response, so a client that does not read has no queue and
//! takes no time. It works in **passes**:
//!
//! 1. Take the hub's revision as the pass's horizon, and add the woken watchers to those that are behind.
//! 2. Give each of them one response, with whole revisions up to the horizon.
//! 3. If none is left behind, every watcher has exactly the events up to the horizon. Only then does the stream send a
//!    progress notification. Kubernetes' cache would take one that overtakes an event for proof that there was none.
//!
//! A response costs both sides much more than an event in it. So after a pass with many watchers, the stream lets events
//! gather for a moment. The first event after a quiet time is never delayed.

mod delivery;
mod stream;
mod watchers;

pub use delivery::WatchMessage;
pub(super) use watchers::TOO_MANY_WATCHERS;

use super::front::Front;
use crate::error::Result;
use crate::proto::etcdserverpb::WatchRequest;
use futures::stream::{BoxStream, StreamExt, try_unfold};
use stream::WatchStream;

impl Front {
    /// Serves a stream until it fails or is dropped. Its watchers outlive the end of the requests.
    pub fn watch(
        &self,
        requests: BoxStream<'static, Result<WatchRequest>>,
    ) -> BoxStream<'static, Result<WatchMessage>> {
        let stream = WatchStream::new(
            self.node.clone(),
            self.large_revisions.clone(),
            self.identity.clone(),
            self.requester.clone(),
            requests,
        );
        let responses = try_unfold(stream, |mut stream| async move {
            Ok(Some((stream.next().await?, stream)))
        });
        responses.boxed()
    }
}
