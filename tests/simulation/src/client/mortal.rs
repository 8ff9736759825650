//! A client that dies at a chosen await of its commit, and one that looks what is left.
//!
//! *Next stop*: `tests/deaths.rs`.

use super::work::Work;
use bytes::Bytes;
use futures::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

impl Work {
    /// Writes to all keys in one transaction, and dies when its commit waits for the `life`th time. Whether it came to
    /// the end before.
    pub async fn commit_and_die(self, keys: Vec<String>, mut life: u64) -> bool {
        let client = self.connect(|| self.runtime()).await.transactions();
        let transaction = client.begin().await.expect("a quiet cluster");
        for key in keys {
            transaction.put(key, "1").expect("it is small");
        }
        let mut commit = pin!(transaction.commit());
        let ended = poll_fn(|context| match commit.as_mut().poll(context) {
            Poll::Ready(ended) => Poll::Ready(Some(ended)),
            Poll::Pending => {
                life -= 1;
                match life {
                    0 => Poll::Ready(None),
                    _ => Poll::Pending,
                }
            }
        });
        let ended = ended.await;
        ended.map(|ended| ended.expect("a quiet cluster")).is_some()
    }

    /// What keys hold at one moment.
    pub async fn read_together(self, keys: Vec<String>) -> Vec<Option<Bytes>> {
        let client = self.connect(|| self.runtime()).await.transactions();
        let transaction = client.begin().await.expect("a quiet cluster");
        let found = transaction.batch_get(keys).await;
        found.expect("locks of the dead are no obstacle")
    }
}
