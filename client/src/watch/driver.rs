//! Keeps every span of a watch subscribed, and passes the stores' responses to the merger.
//!
//! It sends a store's next poll only while the consumer asks for events, so a stalled consumer holds one
//! response per store. Calls run as tasks, because an unread response would block the shared connection.
//! While the sorting buffer is half full, it polls only the stores that are behind the others.
//!
//! The cluster may be [returned to a copy](yadkv_proto::pause) while the watch runs. No session outlives that, so the driver
//! asks PD once for each session whose store has a much later timestamp than the watch has seen.

use super::CALL;
use super::buffer;
use super::event::{Update, WatchError};
use super::history;
use super::memory::Memory;
use super::merger::{Merger, Subscriptions};
use super::sessions::{self, Located, Session};
use super::settings::Settings;
use super::start::Start;
use crate::error::Error;
use crate::routing::expect;
use crate::routing::retry::{Effect, Failure, RetryBudget};
use crate::routing::{Router, region_error};
use crate::runtime::CallError;
use crate::tso::Tso;
use futures::future::RemoteHandle;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::api::StoreResponse;
use yadkv_proto::feedpb::{Item, ItemKind, PollRequest, PollResponse, SessionOptions};
use yadkv_proto::key::KeyRange;
use yadkv_proto::pause::PAUSE_MIN;
use yadkv_proto::time::{Moment, ts_elapsed};
use yadkv_proto::yadkvpb::DataKind;

const ORDERED_INTERVAL: Duration = Duration::from_millis(100);
const IMMEDIATE_INTERVAL: Duration = Duration::from_secs(1);
/// The longest pause before a watch that has got no memory tries again.
const STARVED_PAUSE_MAX_MS: u64 = 2000;

/// The result of a task.
enum Completion {
    Located(Result<Vec<Located>, Error>),
    Polled {
        store: u64,
        session: u64,
        result: Result<Box<StoreResponse>, CallError>,
        /// Whether the cluster has lost the history of the watch's earlier sessions.
        is_history_lost: Result<bool, Error>,
    },
}

pub(super) struct Driver {
    router: Arc<Router>,
    tso: Arc<Tso>,
    /// The newest timestamp that PD has issued in the history which the consumer has seen.
    issued: u64,
    /// Names the call in errors. A watch has no deadline.
    call: RetryBudget,
    settings: Settings,
    /// The routing keys of the whole watch.
    range: KeyRange,
    merger: Merger,
    /// By store id.
    sessions: BTreeMap<u64, Session>,
    tasks: FuturesUnordered<RemoteHandle<Completion>>,
    /// True if some spans may lack a subscription.
    must_locate: bool,
    is_locating: bool,
    /// The pause before the next lookup, which grows until a span starts.
    backoff: Duration,
    progress_at: Moment,
    attempts: u32,
    /// The last failure since the consumer has asked for events.
    last_failure: Option<String>,
    /// An error that follows the events that are ready.
    failure: Option<WatchError>,
}

impl Driver {
    pub(super) fn new(
        router: Arc<Router>,
        tso: Arc<Tso>,
        start: Start,
        settings: Settings,
        memory: Memory,
    ) -> Self {
        Self {
            call: router.budget(CALL, Effect::Read),
            tso,
            issued: start.now,
            settings,
            range: start.range.clone(),
            merger: Merger::new(start, settings, memory),
            sessions: BTreeMap::new(),
            tasks: FuturesUnordered::new(),
            must_locate: true,
            is_locating: false,
            backoff: Duration::ZERO,
            progress_at: router.runtime.now(),
            attempts: 0,
            last_failure: None,
            failure: None,
            router,
        }
    }

    /// Waits for at least one update.
    pub(super) async fn next_batch(&mut self) -> Result<Vec<Update>, WatchError> {
        self.progress_at = self.router.runtime.now();
        self.attempts = 0;
        self.last_failure = None;
        let buffered = self.merger.buffer().bytes();
        self.merger
            .memory
            .shrink_if_quiet(buffered, self.progress_at);
        loop {
            self.send_requests();
            // The events go before any failure, because the merger has already advanced past them.
            let ready = self.merger.take_ready();
            if !ready.is_empty() {
                return Ok(ready);
            }
            if let Some(error) = self.failure.take() {
                return Err(error);
            }
            let waited = self.router.runtime.now().since(self.progress_at);
            if waited >= self.router.options.timeout {
                return Err(Error::Unavailable {
                    call: CALL,
                    waited,
                    attempts: self.attempts,
                    last: self.problem(),
                }
                .into());
            }
            // A span that holds the watch back is either polled or looked up, and each of those tasks has a timeout.
            self.failure = match self.tasks.next().await {
                Some(Completion::Located(found)) => self.on_located(found).err(),
                Some(Completion::Polled {
                    store,
                    session,
                    result,
                    is_history_lost,
                }) => self
                    .on_polled(store, session, result, is_history_lost)
                    .err(),
                None => unreachable!("a watch has at least one span"),
            };
        }
    }

    /// Explains why the watch does not advance. Other spans may have delays that do not matter yet.
    fn problem(&self) -> String {
        if self.merger.is_starved() {
            return "other watches hold the store's memory for sorting: use another store, or reserve the buffer with buffer_bytes".into();
        }
        let mut delayed = self
            .sessions
            .iter()
            .filter(|(_, session)| !session.delay.is_empty());
        match delayed.find(|(_, session)| holds_back(session, &self.merger)) {
            Some((store, session)) => format!("store {store}: {}", session.delay),
            None => self
                .last_failure
                .clone()
                .unwrap_or("no checkpoint has arrived".into()),
        }
    }

    fn send_requests(&mut self) {
        let mut tasks = Vec::new();
        if !self.is_locating
            && std::mem::take(&mut self.must_locate)
            && let ranges = self.merger.unsubscribed()
            && !ranges.is_empty()
        {
            let router = self.router.clone();
            let pause = self.backoff;
            let options = &self.router.options;
            self.backoff = (pause * 2)
                .max(options.backoff_min)
                .min(options.backoff_max);
            self.is_locating = true;
            tasks.push(
                async move {
                    router.runtime.sleep(pause).await;
                    Completion::Located(sessions::locate(&router, ranges).await)
                }
                .boxed(),
            );
        }
        let request = self.request();
        let is_backlogged = self.merger.is_backlogged();
        for (store, session) in &mut self.sessions {
            if session.is_polling
                || (is_backlogged && !session.has_unsent() && !holds_back(session, &self.merger))
            {
                continue;
            }
            let polled = session.poll(request.clone(), self.router.options.attempt_timeout);
            let store = *store;
            let unchecked = (!session.has_timestamp).then_some(self.issued);
            let session = session.id;
            let router = self.router.clone();
            let tso = self.tso.clone();
            let task = async move {
                let result = polled.await.map(Box::new);
                let is_history_lost = match (result.as_deref(), unchecked) {
                    (Ok(StoreResponse::PollFeed(response)), Some(earlier))
                        if ts_elapsed(earlier, response.issued_ts) >= PAUSE_MIN =>
                    {
                        history::is_lost(&router, &tso, earlier, response.issued_ts).await
                    }
                    _ => Ok(false),
                };
                Completion::Polled {
                    store,
                    session,
                    result,
                    is_history_lost,
                }
            };
            tasks.push(task.boxed());
        }
        for (task, handle) in tasks.into_iter().map(FutureExt::remote_handle) {
            self.attempts = self.attempts.saturating_add(1);
            self.router.runtime.spawn(task.boxed());
            self.tasks.push(handle);
        }
    }

    /// Returns the fields that the polls of all sessions share.
    fn request(&self) -> PollRequest {
        let space = self.router.keyspace.space();
        let settings = self.settings;
        let usual = if settings.ordered {
            ORDERED_INTERVAL
        } else {
            IMMEDIATE_INTERVAL
        };
        let longest = if self.merger.has_checkpoint() {
            IMMEDIATE_INTERVAL
        } else {
            ORDERED_INTERVAL
        };
        PollRequest {
            options: Some(SessionOptions {
                kind: DataKind::of(space.txn, space.keyspace.is_some()).into(),
                previous: settings.previous,
                record: !space.txn && !settings.live_only,
                ordered: settings.ordered,
                resumes_at_keys: true,
            }),
            start: self.range.start.clone(),
            end: self.range.end.clone(),
            maintenance: self.router.is_maintenance(),
            until: self.merger.buffer().limit(),
            page_bytes: self
                .merger
                .memory
                .page_bytes(self.sessions.len(), settings.ordered) as u32,
            interval_ms: settings.interval.unwrap_or(usual).min(longest).as_millis() as u32,
            ..PollRequest::default()
        }
    }

    fn on_located(&mut self, found: Result<Vec<Located>, Error>) -> Result<(), WatchError> {
        self.is_locating = false;
        // This precedes the check of the result, because the watch continues after a transient error and must then
        // look the spans up again.
        self.must_locate = true;
        for Located {
            range,
            route,
            address,
        } in found?
        {
            if let Some(wanted) = self.merger.subscribe(range) {
                let session = self.sessions.entry(route.leader().store_id);
                session
                    .or_insert_with(|| Session::new(&self.router, address))
                    .subscribe(wanted, route);
            }
        }
        Ok(())
    }

    fn on_polled(
        &mut self,
        store: u64,
        id: u64,
        result: Result<Box<StoreResponse>, CallError>,
        is_history_lost: Result<bool, Error>,
    ) -> Result<(), WatchError> {
        // A response of a dropped session is ignored. Its spans have been unsubscribed or replaced, so its items
        // would not fit their new positions.
        let Some((_, mut session)) = self
            .sessions
            .extract_if(store..=store, |_, session| session.id == id)
            .next()
        else {
            return Ok(());
        };
        let response: PollResponse = match result {
            Ok(response) => expect(&self.call, *response)?,
            // The poll is not repeated, because the store may have sent a response and keeps no copy of it.
            Err(error) => return self.abandon(&session, Some(&error)),
        };
        if !response.refusal.is_empty() {
            return Err(self.call.refused(response.refusal).into());
        }
        if response.session_lost {
            return self.abandon(&session, None);
        }
        match is_history_lost {
            Ok(false) => {}
            Ok(true) => {
                self.merger.on_history_lost(response.issued_ts)?;
                self.issued = response.issued_ts;
                self.sessions.clear();
                self.must_locate = true;
                return Ok(());
            }
            Err(error) => {
                self.abandon(&session, None)?;
                return Err(error.into());
            }
        }
        session.has_timestamp |= response.issued_ts != 0;
        self.issued = self.issued.max(response.issued_ts);
        self.merger.set_issued(self.issued);
        session.is_polling = false;
        session.delay = response.delay;
        let now = self.router.runtime.now();
        // A long catch-up is progress even while it yields no event.
        if response.is_scanning {
            self.note_progress();
        }
        let bytes = response.items.iter().map(buffer::bytes).sum();
        self.merger
            .memory
            .on_response(bytes, self.sessions.len() + 1, now);
        if self.on_items(&mut session, response.items)? == Subscriptions::Ended {
            // The stores have left out changes, or follow spans that no longer exist. A later checkpoint of any of
            // these sessions could skip changes.
            self.sessions.clear();
            if self.merger.is_starved() {
                // Watches that wait for the same memory should not all try again at once.
                let pause_ms = self.router.runtime.random() % STARVED_PAUSE_MAX_MS;
                self.backoff = Duration::from_millis(pause_ms);
            }
            self.must_locate = true;
        } else if !session.spans.is_empty() {
            self.sessions.insert(store, session);
        }
        Ok(())
    }

    fn on_items(
        &mut self,
        session: &mut Session,
        items: Vec<Item>,
    ) -> Result<Subscriptions, WatchError> {
        let mut has_only_changes = true;
        for item in items {
            let kind = item.kind();
            has_only_changes &= matches!(kind, ItemKind::Change | ItemKind::DeleteRange);
            if matches!(
                kind,
                ItemKind::Change | ItemKind::DeleteRange | ItemKind::Row
            ) {
                self.merger.on_data(item)?;
            } else if self.on_marker(session, item)? == Subscriptions::Ended {
                return Ok(Subscriptions::Ended);
            }
        }
        // Advancing visits every span, and changes alone move none.
        if has_only_changes && self.merger.buffer().limit() == u64::MAX {
            return Ok(Subscriptions::Kept);
        }
        self.merger.advance()
    }

    fn on_marker(
        &mut self,
        session: &mut Session,
        item: Item,
    ) -> Result<Subscriptions, WatchError> {
        let Some((start, route)) = session.spans.get(&item.span) else {
            return Ok(Subscriptions::Kept);
        };
        let subscriptions = self.merger.on_marker(start, &item)?;
        match item.kind() {
            ItemKind::Reset | ItemKind::Started => {
                self.backoff = Duration::ZERO;
                self.note_progress();
            }
            ItemKind::Ended | ItemKind::TooOld => {
                if let Some(error) = item.region_error {
                    self.note(region_error::handle(
                        &self.router,
                        &self.call,
                        route,
                        *error,
                    ))?;
                }
                session.spans.remove(&item.span);
                self.must_locate = true;
            }
            _ => {}
        }
        Ok(subscriptions)
    }

    /// Frees the spans of a session that may have lost a response.
    fn abandon(&mut self, session: &Session, error: Option<&CallError>) -> Result<(), WatchError> {
        self.must_locate = true;
        for (start, route) in session.spans.values() {
            self.merger.unsubscribe(start);
            if let Some(error) = error {
                self.note(self.router.transport_failure(
                    &self.call,
                    route,
                    &session.address,
                    error.clone(),
                ))?;
            }
        }
        Ok(())
    }

    fn note_progress(&mut self) {
        // A watch without memory reads the same changes again and again.
        if !self.merger.is_starved() {
            self.progress_at = self.router.runtime.now();
        }
    }

    fn note(&mut self, failure: Failure) -> Result<(), Error> {
        match failure {
            Failure::Retryable(retry) => self.last_failure = Some(retry.text),
            Failure::Final(error) | Failure::Denied(error) => return Err(error),
        }
        Ok(())
    }
}

/// Returns whether the watch waits for a span of this session.
fn holds_back(session: &Session, merger: &Merger) -> bool {
    session
        .spans
        .values()
        .any(|(start, _)| merger.waits_for(start))
}
