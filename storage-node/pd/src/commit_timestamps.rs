//! Fetches the blocks of timestamps that groups of blind writes wait for.
//!
//! The groups that are waiting share one block, because they write different keys. They hold their latches and
//! in-memory locks meanwhile, so the wait for PD is short. Without a block, their writes get a write conflict.

use crate::LocalStore;
use crate::client::{check, reason};
use futures::future::{Either, select};
use futures::{Stream, StreamExt};
use std::pin::pin;
use std::time::Duration;
use yadkv_proto::pdpb::{TsoRequest, TsoResponse};
use yadkv_proto::ts::Ts;
use yadkv_storage_core::txn::scheduler::group::Group;

/// Maximum waiting groups. A further one continues without a block.
pub const QUEUE: usize = 1024;
const WAIT_MAX: Duration = Duration::from_millis(250);

/// Runs until the queue ends.
pub async fn run(store: &LocalStore, waiting: impl Stream<Item = Box<Group>> + Unpin) {
    let mut batches = waiting.ready_chunks(QUEUE);
    while let Some(groups) = batches.next().await {
        let fetch = pin!(fetch_block(store));
        match select(fetch, store.pd.sleep(WAIT_MAX)).await {
            Either::Left((issued, _)) => resume(groups, issued),
            Either::Right(((), fetch)) => {
                resume(groups, None);
                // The call goes on, or it would never get past a silent member of PD to the leader.
                let refuse = batches
                    .by_ref()
                    .for_each(|groups| async { resume(groups, None) });
                select(fetch, pin!(refuse)).await;
            }
        }
    }
}

fn resume(groups: impl IntoIterator<Item = Box<Group>>, issued: Option<Ts>) {
    for group in groups {
        group.resume(issued);
    }
}

/// Returns the last timestamp of a new block.
async fn fetch_block(store: &LocalStore) -> Option<Ts> {
    let request = TsoRequest {
        header: store.header(),
        count: Group::TIMESTAMPS,
        ..Default::default()
    };
    let response = store.pd.call::<TsoResponse>(request).await;
    match response.and_then(|response| check(response.header.as_ref()).map(|()| response)) {
        Ok(response) => response.timestamp.map(Ts::from),
        Err(error) => {
            tracing::debug!(
                reason = reason(&error),
                "cannot get timestamps for blind writes"
            );
            None
        }
    }
}
