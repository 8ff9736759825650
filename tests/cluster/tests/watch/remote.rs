//! A cache over the public gRPC service, as the manual's examples keep one.

use crate::watch::service::call;
use bytes::Bytes;
use std::collections::BTreeSet;
use tokio::time::timeout;
use tonic::Streaming;
use yadkv_proto::key::KeyRange;
use yadkv_proto::watchpb::event::Kind;
use yadkv_proto::watchpb::{WatchRequest, WatchResponse};
use yadkv_test_kit::Process;
use yadkv_test_kit::poll::TIMEOUT;

pub(crate) struct RemoteCache {
    /// The next call, with the last cursor and resume point.
    pub(crate) request: WatchRequest,
    responses: Option<Streaming<WatchResponse>>,
    pub(crate) keys: BTreeSet<Bytes>,
    pub(crate) puts: usize,
    pub(crate) resets: usize,
}

impl RemoteCache {
    /// Starts to watch the numbered keys with a snapshot.
    pub(crate) async fn start(store: &Process, transactional: bool) -> Self {
        let mut cache = Self {
            request: WatchRequest {
                prefix: "k".into(),
                transactional,
                snapshot: true,
                ..WatchRequest::default()
            },
            responses: None,
            keys: BTreeSet::new(),
            puts: 0,
            resets: 0,
        };
        cache.connect(store).await;
        cache
    }

    pub(crate) async fn connect(&mut self, store: &Process) {
        self.responses = None;
        let called = call(store, |request| *request = self.request.clone()).await;
        self.responses = Some(called.unwrap());
    }

    /// Applies one response, and returns its checkpoint.
    pub(crate) async fn read(&mut self) -> Option<u64> {
        let message = timeout(TIMEOUT, self.responses.as_mut().unwrap().message()).await;
        let response = message.expect("the watch stalls").unwrap().unwrap();
        for event in response.events {
            match event.kind() {
                Kind::Put => {
                    self.puts += 1;
                    self.keys.insert(Bytes::copy_from_slice(&event.key));
                }
                Kind::Delete => drop(self.keys.remove(&event.key)),
                Kind::DeleteRange | Kind::Reset => {
                    self.resets += usize::from(event.kind() == Kind::Reset);
                    let range = KeyRange::new(event.key, event.end);
                    self.keys.retain(|key| !range.contains(key));
                }
            }
        }
        if !response.resume_point.is_empty() {
            self.request.resume_point = response.resume_point;
        }
        if response.cursor.is_empty() {
            return None;
        }
        self.request.cursor = response.cursor;
        Some(response.timestamp)
    }

    /// Reads up to the first checkpoint at or after `ts`.
    pub(crate) async fn reach(&mut self, ts: u64) {
        let reading = async { while self.read().await < Some(ts) {} };
        timeout(TIMEOUT, reading)
            .await
            .expect("no checkpoint arrives");
    }

    /// Reads until it has got this many puts in all.
    pub(crate) async fn read_puts(&mut self, count: usize) {
        let reading = async {
            while self.puts < count {
                self.read().await;
            }
        };
        timeout(TIMEOUT, reading)
            .await
            .expect("too few puts arrive");
    }
}
