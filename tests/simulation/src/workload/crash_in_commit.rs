//! A client that crashes at a chosen await point of its commit, and a reader that inspects the
//! result.

use super::ClientTask;
use bytes::Bytes;
use futures::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

impl ClientTask {
    /// Writes all keys in one transaction, and crashes when the commit is pending for the given
    /// number of times. Returns whether the commit finished first.
    pub async fn commit_and_die(self, keys: Vec<String>, mut polls_left: u64) -> bool {
        let client = self.connect(|| self.runtime()).await.transactions();
        let transaction = client.begin().await.expect("a quiet cluster");
        for key in keys {
            transaction.put(key, "1").expect("within the size limit");
        }
        let mut commit = pin!(transaction.commit());
        let ended = poll_fn(|context| match commit.as_mut().poll(context) {
            Poll::Ready(ended) => Poll::Ready(Some(ended)),
            Poll::Pending => {
                polls_left -= 1;
                match polls_left {
                    0 => Poll::Ready(None),
                    _ => Poll::Pending,
                }
            }
        });
        let ended = ended.await;
        ended.map(|ended| ended.expect("a quiet cluster")).is_some()
    }

    /// Reads the keys from one snapshot.
    pub async fn read_together(self, keys: Vec<String>) -> Vec<Option<Bytes>> {
        let client = self.connect(|| self.runtime()).await.transactions();
        let transaction = client.begin().await.expect("a quiet cluster");
        let found = transaction.batch_get(keys).await;
        found.expect("the reader resolves abandoned locks")
    }
}
