//! Watches with several watchers on one stream, and resumes them on another front as etcd's clients do.

use super::App;
use super::keys::{ALL, Span};
use crate::etcd::check::watches::ALL_WATCHERS;
use crate::etcd::fronts::server::Server;
use crate::etcd::history::{History, Received, Stream};
use futures::StreamExt;
use futures::channel::mpsc;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::runtime::Runtime;
use yadkv_etcd_core::proto::etcdserverpb::watch_create_request::FilterType;
use yadkv_etcd_core::proto::etcdserverpb::watch_request::RequestUnion;
use yadkv_etcd_core::proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use yadkv_etcd_core::{Code, Error};

/// The ids of a stream's watchers.
const IDS: [i64; 3] = [1, 2, 3];
/// The silence after which a client asks for progress.
const SILENCE: Duration = Duration::from_millis(400);

/// The client's end of a stream, which records all that passes.
struct Connection {
    history: Arc<Mutex<History>>,
    /// Its index in the history.
    number: usize,
    requests: mpsc::UnboundedSender<Result<WatchRequest, Error>>,
    responses: mpsc::Receiver<Result<WatchResponse, Error>>,
    /// The watchers that the front has not confirmed yet.
    pending: VecDeque<WatchCreateRequest>,
    /// The request that would resume each confirmed watcher.
    active: BTreeMap<i64, WatchCreateRequest>,
}

impl Connection {
    fn open(app: &App, server: &Server) -> Self {
        let (requests, arriving) = mpsc::unbounded();
        // The front gets only a little ahead of a client that does not read.
        let (leaving, responses) = mpsc::channel(0);
        let front = server.front.clone();
        server.process.spawn(Box::pin(async move {
            // It fails when the client has gone.
            let messages = front.watch(arriving.boxed());
            let _ = messages
                .map(|message| Ok(message.map(WatchResponse::from)))
                .forward(leaving)
                .await;
        }));
        let mut history = app.history.lock();
        history.streams.push(Stream {
            server: server.id,
            creations: Vec::new(),
            cancelled: BTreeSet::new(),
            received: Vec::new(),
        });
        Self {
            history: app.history.clone(),
            number: history.streams.len() - 1,
            requests,
            responses,
            pending: VecDeque::new(),
            active: BTreeMap::new(),
        }
    }

    fn send(&self, request: RequestUnion) {
        let request_union = Some(request);
        // The end of the responses shows that the front has gone.
        let _ = self
            .requests
            .unbounded_send(Ok(WatchRequest { request_union }));
    }

    fn create(&mut self, request: WatchCreateRequest) {
        let stream = &mut self.history.lock().streams[self.number];
        stream.creations.push(request.clone());
        self.pending.push_back(request.clone());
        self.send(RequestUnion::CreateRequest(request));
    }

    fn cancel(&self, watch_id: i64) {
        let stream = &mut self.history.lock().streams[self.number];
        stream.cancelled.insert(watch_id);
        self.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
    }

    fn request_progress(&self) {
        self.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    }

    /// Waits for the next response, and moves the watchers on.
    async fn receive(&mut self) -> Result<(), Error> {
        let response = self.responses.next().await.ok_or(Error::Stopped)??;
        let id = response.watch_id;
        let next = response.header.unwrap_or_default().revision + 1;
        if response.created {
            if let Some(mut request) = self.pending.pop_front() {
                if request.start_revision == 0 {
                    request.start_revision = next;
                }
                self.active.insert(id, request);
            }
        } else if response.canceled {
            self.active.remove(&id);
        } else {
            for request in self.active.values_mut() {
                if id == ALL_WATCHERS || id == request.watch_id {
                    request.start_revision = next;
                }
            }
        }
        let mut history = self.history.lock();
        let tick = history.tick();
        let stream = &mut history.streams[self.number];
        stream.received.push(Received { tick, response });
        Ok(())
    }

    fn has_passed(&self, revision: i64) -> bool {
        let mut active = self.active.values();
        self.pending.is_empty() && active.all(|request| request.start_revision > revision)
    }

    /// Returns the requests that continue the watchers on another stream.
    fn close(mut self) -> Vec<WatchCreateRequest> {
        for request in self.pending {
            self.active.insert(request.watch_id, request);
        }
        self.active.into_values().collect()
    }
}

impl App {
    /// Watches until all watchers have passed the ordered revision. A slow client pauses for up to `pause_ms` after each
    /// response, until there is such an order.
    pub(crate) async fn watch(mut self, pause_ms: u64) {
        let mut resumed = Vec::new();
        loop {
            let server = self.any_server().await;
            let mut connection = Connection::open(&self, &server);
            for request in resumed {
                connection.create(request);
            }
            let lifetime = self.random.millis(200, 8000);
            let process = self.process.clone();
            let consumed = self.consume(&mut connection, pause_ms);
            match process.within(lifetime, consumed).await {
                Some(Ok(())) => return,
                Some(Err(error)) if error.code() != Code::UNAVAILABLE => {
                    let violation = format!("a watch fails: {error}");
                    return self.scheduler.lock().violated(violation);
                }
                Some(Err(_)) | None => resumed = connection.close(),
            }
        }
    }

    async fn consume(&mut self, connection: &mut Connection, pause_ms: u64) -> Result<(), Error> {
        loop {
            let goal = self.orders.lock().watch_until;
            match goal {
                Some(goal) if connection.has_passed(goal) => return Ok(()),
                Some(_) => {}
                None => {
                    self.change_watchers(connection);
                    if pause_ms > 0 {
                        self.sleep_up_to(pause_ms).await;
                    }
                }
            }
            if self.random.chance(100) {
                connection.request_progress();
            }
            match self.process.within(SILENCE, connection.receive()).await {
                Some(received) => received?,
                None => connection.request_progress(),
            }
        }
    }

    /// Replaces the watchers that were cancelled, and now and then another one under the same id.
    fn change_watchers(&mut self, connection: &mut Connection) {
        if !connection.pending.is_empty() {
            return;
        }
        for id in IDS {
            if !connection.active.contains_key(&id) {
                connection.create(self.any_watcher(id));
            } else if self.random.chance(10) {
                connection.cancel(id);
                connection.create(self.any_watcher(id));
            }
        }
    }

    fn any_watcher(&mut self, watch_id: i64) -> WatchCreateRequest {
        let Span { key, range_end } = self.any_span();
        let mut request = WatchCreateRequest {
            key,
            range_end,
            watch_id,
            prev_kv: self.random.chance(500),
            progress_notify: self.random.chance(500),
            ..WatchCreateRequest::default()
        };
        if self.random.chance(600) {
            request.start_revision = self.any_revision();
        }
        if self.random.chance(200) {
            let filter = self.random.pick(&[FilterType::Noput, FilterType::Nodelete]);
            request.filters.push(filter.into());
        }
        request
    }

    /// Watches all keys with their previous values, from `first` until `last` is complete or the watcher is cancelled.
    pub(crate) async fn replay(&self, server: &Server, first: i64, last: i64) -> Result<(), Error> {
        let mut connection = Connection::open(self, server);
        connection.create(WatchCreateRequest {
            key: ALL,
            range_end: ALL,
            start_revision: first,
            watch_id: IDS[0],
            prev_kv: true,
            ..WatchCreateRequest::default()
        });
        connection.request_progress();
        while !connection.has_passed(last) {
            connection.receive().await?;
        }
        Ok(())
    }
}
