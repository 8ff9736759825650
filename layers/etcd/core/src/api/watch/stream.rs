//! The requests and passes of one stream.

use super::delivery::{Delivery, Source, WatchMessage};
use super::watchers::{Watchers, span_of};
use crate::api::large_revisions::LargeRevisions;
use crate::auth::Access;
use crate::error::{Code, Error, Result};
use crate::ids::Revision;
use crate::index::{Change, Span};
use crate::node::{Node, Requester};
use crate::proto::etcdserverpb::watch_request::RequestUnion;
use crate::proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use crate::proto::frontpb::Identity;
use crate::state::State;
use crate::tasks::yield_now;
use crate::wake::WatchId;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, Fuse};
use futures::{FutureExt, StreamExt};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use yadkv_planted::{self as planted, Planted};

/// The id in a response that concerns no single watcher.
const NO_WATCHER: WatchId = WatchId(-1);
const REVISION_TOO_LARGE: &str =
    "yadkv: the events of one revision exceed the size of a response: allow fragments";
const RIGHTS_CHANGED: &str =
    "yadkv: the login or a permission of this watch stream has ended: log in and watch again";
/// A pass with this many watchers is crowded.
const CROWD: usize = 16;
/// A stream with many watchers collects events between passes. After the start of a crowded pass it waits this long per
/// watcher, up to `PAUSE_MAX`.
const PAUSE_PER_WATCHER: Duration = Duration::from_micros(250);
const PAUSE_MAX: Duration = Duration::from_millis(25);

pub(super) struct WatchStream {
    node: Arc<Node>,
    large_revisions: Arc<LargeRevisions>,
    identity: Arc<Identity>,
    requester: Requester,
    /// A request for a watcher that the applied policy does not permit. This front may lack a recent grant, so the
    /// request is checked again after a barrier, before the next one is read.
    doubtful: Option<WatchCreateRequest>,
    requests: Fuse<BoxStream<'static, Result<WatchRequest>>>,
    watchers: Watchers,
    /// The next revision of each watcher that may lack events up to the horizon.
    behind: BTreeMap<WatchId, Revision>,
    horizon: Revision,
    /// The watchers that the current pass has not served yet.
    pass: VecDeque<WatchId>,
    is_crowded: bool,
    /// The timer that delays the next pass after a crowded one.
    pause: Option<BoxFuture<'static, ()>>,
    /// The responses that come before any other work. A request adds at most two, and a pass one per watcher.
    ready: VecDeque<WatchResponse>,
    delivery: Option<Delivery>,
    progress: Progress,
}

/// The reason why a watcher was not served.
enum Unserved {
    /// The connection has no room for a response.
    NoRoom { bytes: usize },
    /// The stream's login or the watcher's permission has ended.
    Denied,
}

/// The progress notifications that the stream owes.
#[derive(Default)]
struct Progress {
    is_requested: bool,
    /// The watchers that have been quiet for a whole interval.
    due: BTreeSet<WatchId>,
    /// The revision at the last request. A notification below it would take the client back.
    floor: Revision,
    /// The timer of the periodic notifications, while some watcher wants them.
    timer: Option<BoxFuture<'static, ()>>,
}

impl Progress {
    fn is_owed(&self) -> bool {
        self.is_requested || !self.due.is_empty()
    }
}

/// Returns the reason why a caller may not watch a span. Clients compare it with the way in which Go prints a status.
fn denial(state: &State, identity: &Identity, span: &Span) -> Option<String> {
    let rights = state.policy.rights(identity);
    let checked = rights.and_then(|rights| rights.check_span(Access::Read, span));
    let error = checked.err()?;
    let code = match error.code() {
        Code::UNAUTHENTICATED => "Unauthenticated",
        Code::INVALID_ARGUMENT => "InvalidArgument",
        _ => "PermissionDenied",
    };
    Some(format!("rpc error: code = {code} desc = {error}"))
}

impl WatchStream {
    pub(super) fn new(
        node: Arc<Node>,
        large_revisions: Arc<LargeRevisions>,
        identity: Arc<Identity>,
        requester: Requester,
        requests: BoxStream<'static, Result<WatchRequest>>,
    ) -> Self {
        Self {
            large_revisions,
            identity,
            doubtful: None,
            requests: requests.fuse(),
            watchers: Watchers::new(node.clone(), &requester.client),
            behind: BTreeMap::new(),
            horizon: Revision::NEVER,
            pass: VecDeque::new(),
            is_crowded: false,
            pause: None,
            ready: VecDeque::new(),
            delivery: None,
            progress: Progress::default(),
            requester,
            node,
        }
    }

    /// Returns the next response. After an error the stream must end, because it may have dropped events.
    pub(super) async fn next(&mut self) -> Result<WatchMessage> {
        loop {
            if let Some(response) = self.ready.pop_front() {
                return Ok(response.into());
            }
            // Nothing else is sent between the fragments of a response, and no progress notification before its events.
            if let Some(delivery) = self.delivery.take() {
                match self.deliver(delivery).await? {
                    Some(message) => return Ok(message),
                    None => continue,
                }
            }
            // Each turn takes one request and one step of the pass, so neither can starve the other.
            poll_fn(|context| self.poll_work(context)).await?;
            if let Some(request) = self.doubtful.take() {
                self.node.barrier().await?;
                match self.denial_of(&request) {
                    Some(reason) => self.refuse(reason),
                    None => self.create(&request),
                }
            }
            if self.pass.is_empty() {
                self.begin_pass();
            }
            if let Some(id) = self.pass.pop_front() {
                // The page is read again afterwards, because the wait may be long.
                while let Err(unserved) = self.serve(id) {
                    // Go's client hides the cancellation of a running watcher. After this code, clients log in again and
                    // resume, and report the refusal of a watcher that has really lost its permission.
                    let Unserved::NoRoom { bytes } = unserved else {
                        return Err(Error::relayed(Code::UNAVAILABLE, RIGHTS_CHANGED));
                    };
                    self.requester.pause_stream().await;
                    self.requester.reservation.reserve(bytes).await;
                }
            }
            if self.delivery.is_none() {
                self.requester.reservation.release();
                self.notify_progress();
                if self.ready.is_empty() && !self.behind.is_empty() {
                    // The watcher has scanned history without a match, which may go on for long.
                    yield_now().await;
                }
            }
        }
    }

    /// Returns the next response of a delivery, and keeps that if it has more.
    async fn deliver(&mut self, mut delivery: Delivery) -> Result<Option<WatchMessage>> {
        let next = delivery.next(&self.node, &self.requester).await;
        match next {
            Ok(Some(ref message)) if message.response.fragment => self.delivery = Some(delivery),
            Ok(Some(_)) => self.notify_progress(),
            Ok(None) => self.requester.reservation.release(),
            Err(Error::Compacted) => {
                let compacted = self.node.state.read().head.first_watchable();
                self.cancel_as_compacted(delivery.id, compacted);
                return Ok(None);
            }
            Err(Error::ResponseTooLarge) => {
                self.remove(delivery.id);
                // Go's client reports a cancellation only as a compaction, after which its application lists again.
                self.ready.push_back(WatchResponse {
                    canceled: true,
                    cancel_reason: REVISION_TOO_LARGE.into(),
                    compact_revision: Revision(delivery.header.revision).next().0,
                    ..self.response(delivery.id, Revision(0))
                });
                return Ok(None);
            }
            Err(_) => {}
        }
        next
    }

    /// Takes a request if one has arrived, and waits if there is nothing else to do either.
    fn poll_work(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        if let Some(timer) = &mut self.progress.timer
            && timer.poll_unpin(context).is_ready()
        {
            self.on_progress_interval();
            return Poll::Ready(Ok(()));
        }
        if let Poll::Ready(Some(request)) = self.requests.poll_next_unpin(context) {
            self.on_request(request?);
            return Poll::Ready(Ok(()));
        }
        if !self.behind.is_empty() || self.progress.is_owed() {
            return Poll::Ready(Ok(()));
        }
        if let Some(pause) = &mut self.pause {
            ready!(pause.poll_unpin(context));
            self.pause = None;
        }
        let hub = &self.node.hub;
        if hub.has_news(self.watchers.stream, context.waker()) {
            Poll::Ready(Ok(()))
        } else {
            Poll::Pending
        }
    }

    fn on_request(&mut self, request: WatchRequest) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) if self.denial_of(&create).is_some() => {
                self.doubtful = Some(create);
            }
            Some(RequestUnion::CreateRequest(create)) => self.create(&create),
            Some(RequestUnion::CancelRequest(cancel)) => {
                let id = WatchId(cancel.watch_id);
                if self.remove(id) {
                    let response = self.response(id, self.current_revision());
                    self.ready.push_back(WatchResponse {
                        canceled: true,
                        ..response
                    });
                }
            }
            Some(RequestUnion::ProgressRequest(_)) => {
                self.progress.is_requested = true;
                self.progress.floor = self.current_revision();
            }
            // etcd ignores it too.
            None => {}
        }
    }

    fn denial_of(&self, request: &WatchCreateRequest) -> Option<String> {
        denial(&self.node.state.read(), &self.identity, &span_of(request))
    }

    fn refuse(&mut self, cancel_reason: String) {
        let response = self.response(NO_WATCHER, self.current_revision());
        self.ready.push_back(WatchResponse {
            created: true,
            canceled: true,
            cancel_reason,
            ..response
        });
    }

    fn create(&mut self, request: &WatchCreateRequest) {
        let (id, watcher) = match self.watchers.add(request) {
            Ok(added) => added,
            Err(reason) => return self.refuse(reason.into()),
        };
        let start = watcher.start;
        let created_at = watcher.created_at;
        if watcher.wants_progress && self.progress.timer.is_none() {
            self.start_progress_timer();
        }
        self.progress.floor = created_at;
        self.ready.push_back(WatchResponse {
            created: true,
            ..self.response(id, created_at)
        });
        // The hub wakes the watcher for every event after `created_at`, so only an earlier start needs the history.
        if start.0 == 0 || start > created_at {
            return;
        }
        let compacted = self.node.state.read().head.first_watchable();
        if start < compacted {
            self.cancel_as_compacted(id, compacted);
        } else {
            self.behind.insert(id, start);
        }
    }

    fn remove(&mut self, id: WatchId) -> bool {
        self.behind.remove(&id);
        self.progress.due.remove(&id);
        self.watchers.remove(id)
    }

    fn cancel_as_compacted(&mut self, id: WatchId, compacted: Revision) {
        self.remove(id);
        // The header has no revision, because the client must not resume from it.
        self.ready.push_back(WatchResponse {
            canceled: true,
            compact_revision: compacted.0,
            ..self.response(id, Revision(0))
        });
    }

    fn begin_pass(&mut self) {
        // The revision and the woken watchers are taken under one lock. A watcher that is neither woken nor behind
        // therefore has no event up to the horizon.
        let news = self.node.hub.take_news(self.watchers.stream);
        self.horizon = news.revision;
        for (id, first) in news.woken {
            let Some(watcher) = self.watchers.by_id.get(&id) else {
                continue;
            };
            // A watcher that is already behind has an earlier cursor. One that starts in the future is woken again.
            if watcher.start <= self.horizon {
                self.behind.entry(id).or_insert(first.max(watcher.start));
            }
        }
        self.pass.extend(self.behind.keys());
        self.is_crowded = self.pass.len() >= CROWD;
        if self.is_crowded {
            let pause = PAUSE_PER_WATCHER.saturating_mul(self.pass.len() as u32);
            self.pause = Some(self.node.runtime.sleep(pause.min(PAUSE_MAX)));
        }
    }

    /// Prepares a watcher's next response, if it has events before the horizon.
    fn serve(&mut self, id: WatchId) -> Result<(), Unserved> {
        let (Some(watcher), Some(&from)) = (self.watchers.by_id.get_mut(&id), self.behind.get(&id))
        else {
            return Ok(());
        };
        // The client has reused the id during this pass, and the hub's events for the new watcher follow its creation.
        if watcher.created_at > self.horizon {
            return Ok(());
        }
        let state = self.node.state.read();
        // The policy is at least as new as the events, so none that follows a revocation is sent.
        if denial(&state, &self.identity, &watcher.interest.span).is_some() {
            return Err(Unserved::Denied);
        }
        // The cleaner may have deleted rows of these events. Skipping them would leave the client with a wrong cache,
        // whereas a cancellation makes it list again.
        if from < state.head.cleaning {
            let compacted = state.head.first_watchable();
            drop(state);
            self.cancel_as_compacted(id, compacted);
            return Ok(());
        }
        // A watcher that keeps up gets the writes of one client in separate responses, as from etcd.
        let keeps_up = from > watcher.created_at && !self.is_crowded;
        let batch_end = state.batch_end(from).filter(|_| keeps_up);
        let until = batch_end.map_or(self.horizon, |end| end.min(self.horizon));
        let (interest, allows_fragments) = (&watcher.interest, watcher.allows_fragments);
        let large = &self.large_revisions;
        let is_known_large = from <= until && large.contains(from, interest);
        let page = if is_known_large {
            None
        } else {
            state.index.changes(interest, from, until)
        };
        let mut header = state.header(self.node.member_id);
        let snapshot = state.snapshot;
        drop(state);
        let through = page.as_ref().map_or(from, |page| page.through);
        header.revision = through.0;
        let source = match page {
            Some(page) if page.changes.is_empty() => None,
            Some(page) => {
                let bytes = page.changes.iter().map(Change::response_bytes).sum();
                if !self.requester.reservation.try_reserve(bytes) {
                    return Err(Unserved::NoRoom { bytes });
                }
                let changes = page.changes.into();
                Some(Source::Page {
                    changes,
                    allows_fragments,
                    snapshot,
                })
            }
            None if allows_fragments => Some(Source::Slices {
                interest: interest.clone(),
                skipped: 0,
                has_begun: false,
            }),
            None => Some(Source::Shared(large.begin(
                &self.node,
                &self.requester.client,
                from,
                interest,
            ))),
        };
        if through < self.horizon {
            self.behind.insert(id, through.next());
        } else {
            self.behind.remove(&id);
        }
        if let Some(source) = source {
            watcher.has_had_events = true;
            self.progress.due.remove(&id);
            self.delivery = Some(Delivery { id, header, source });
        }
        Ok(())
    }

    /// Sends the owed progress notifications, unless one would overtake an event or take its client back.
    fn notify_progress(&mut self) {
        if !self.progress.is_owed() || self.horizon < self.progress.floor {
            return;
        }
        let horizon = self.horizon;
        let is_reckless = planted::is(Planted::EtcdProgressOvertakes);
        // A watcher that is behind skips this interval. One that starts later would resume too early.
        for id in std::mem::take(&mut self.progress.due) {
            let has_started = self
                .watchers
                .by_id
                .get(&id)
                .is_some_and(|one| one.start <= horizon);
            if has_started && (is_reckless || !self.behind.contains_key(&id)) {
                self.ready.push_back(self.response(id, horizon));
            }
        }
        if self.progress.is_requested && (is_reckless || self.behind.is_empty()) {
            self.progress.is_requested = false;
            let watchers = &self.watchers.by_id;
            // As in etcd, the request otherwise has no response.
            if !watchers.is_empty() && watchers.values().all(|one| one.start <= horizon) {
                self.ready.push_back(self.response(NO_WATCHER, horizon));
            }
        }
    }

    fn start_progress_timer(&mut self) {
        let interval = self.node.config.progress_interval;
        self.progress.timer = Some(self.node.runtime.sleep(interval));
    }

    fn on_progress_interval(&mut self) {
        self.progress.timer = None;
        self.progress.floor = self.current_revision();
        let mut is_wanted = false;
        for (id, watcher) in &mut self.watchers.by_id {
            is_wanted |= watcher.wants_progress;
            if watcher.wants_progress && !watcher.has_had_events {
                self.progress.due.insert(*id);
            }
            watcher.has_had_events = false;
        }
        if is_wanted {
            self.start_progress_timer();
        }
    }

    fn current_revision(&self) -> Revision {
        self.node.state.read().head.revision
    }

    fn response(&self, id: WatchId, revision: Revision) -> WatchResponse {
        WatchResponse {
            header: self.node.header(revision),
            watch_id: id.0,
            ..WatchResponse::default()
        }
    }
}
