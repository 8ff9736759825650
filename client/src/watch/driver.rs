//! Keeps every span of a watch subscribed, and passes the stores' responses to the merger.
//!
//! It sends a store's next poll only while the consumer asks for events, so a stalled consumer holds one
//! response per store. Calls run as tasks, because an unread response would block the shared connection.

use super::event::{Event, WatchError};
use super::merger::Merger;
use super::sessions::{self, Located, Session};
use super::{CALL, Settings};
use crate::error::Error;
use crate::routing::expect;
use crate::routing::retry::{Effect, Failure, RetryBudget};
use crate::routing::{Router, region_error};
use crate::runtime::CallError;
use futures::future::RemoteHandle;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::api::StoreResponse;
use yadkv_proto::feedpb::{Item, ItemKind, Origin, PollRequest, PollResponse, SessionOptions};
use yadkv_proto::key::KeyRange;
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::DataKind;

const ORDERED_INTERVAL: Duration = Duration::from_millis(100);
const IMMEDIATE_INTERVAL: Duration = Duration::from_secs(1);

/// The result of a task.
enum Completion {
    Located(Result<Vec<Located>, Error>),
    Polled {
        store: u64,
        session: u64,
        result: Result<Box<StoreResponse>, CallError>,
    },
}

pub(super) struct Driver {
    router: Arc<Router>,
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
    last_problem: String,
    /// An error that follows the events that are ready.
    failure: Option<WatchError>,
}

impl Driver {
    pub(super) fn new(
        router: Arc<Router>,
        range: KeyRange,
        origin: (Origin, u64),
        settings: Settings,
    ) -> Self {
        Self {
            call: router.budget(CALL, Effect::Read),
            settings,
            range: range.clone(),
            merger: Merger::new(
                router.pd.cluster_id(),
                router.keyspace.space(),
                range,
                origin,
                settings,
            ),
            sessions: BTreeMap::new(),
            tasks: FuturesUnordered::new(),
            must_locate: true,
            is_locating: false,
            backoff: Duration::ZERO,
            progress_at: router.runtime.now(),
            attempts: 0,
            last_problem: "no checkpoint has arrived".into(),
            failure: None,
            router,
        }
    }

    /// Waits for at least one event.
    pub(super) async fn next_batch(&mut self) -> Result<Vec<Event>, WatchError> {
        (self.progress_at, self.attempts) = (self.router.runtime.now(), 0);
        loop {
            self.send_requests();
            if !self.merger.ready.is_empty() {
                return Ok(std::mem::take(&mut self.merger.ready));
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
                    last: self.last_problem.clone(),
                }
                .into());
            }
            // Every span is either polled or looked up, and each of those tasks has a timeout.
            self.failure = match self.tasks.next().await {
                Some(Completion::Located(found)) => self.on_located(found).err(),
                Some(Completion::Polled {
                    store,
                    session,
                    result,
                }) => self.on_polled(store, session, result).err(),
                None => unreachable!("a watch has at least one span"),
            };
        }
    }

    fn send_requests(&mut self) {
        let mut tasks = Vec::new();
        if !self.is_locating
            && std::mem::take(&mut self.must_locate)
            && let ranges = self.merger.spans.unsubscribed()
            && !ranges.is_empty()
        {
            let (router, pause, options) =
                (self.router.clone(), self.backoff, &self.router.options);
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
        for (store, session) in self
            .sessions
            .iter_mut()
            .filter(|(_, session)| !session.is_polling)
        {
            let polled = session.poll(request.clone(), self.router.options.attempt_timeout);
            let (store, session) = (*store, session.id);
            tasks.push(
                polled
                    .map(move |result| Completion::Polled {
                        store,
                        session,
                        result: result.map(Box::new),
                    })
                    .boxed(),
            );
        }
        for (task, handle) in tasks.into_iter().map(FutureExt::remote_handle) {
            self.attempts = self.attempts.saturating_add(1);
            self.router.runtime.spawn(task.boxed());
            self.tasks.push(handle);
        }
    }

    /// Returns the fields that the polls of all sessions share.
    fn request(&self) -> PollRequest {
        let (space, settings) = (self.router.keyspace.space(), self.settings);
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
            }),
            start: self.range.start.clone(),
            end: self.range.end.clone(),
            maintenance: self.router.is_maintenance,
            until: self.merger.limit,
            interval_ms: settings.interval.unwrap_or(usual).min(longest).as_millis() as u32,
            ..PollRequest::default()
        }
    }

    fn on_located(&mut self, found: Result<Vec<Located>, Error>) -> Result<(), WatchError> {
        (self.is_locating, self.must_locate) = (false, true);
        for Located {
            range,
            route,
            address,
        } in found?
        {
            if let Some(wanted) = self.merger.spans.subscribe(range) {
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
    ) -> Result<(), WatchError> {
        let Some((_, mut session)) = self
            .sessions
            .extract_if(store..=store, |_, session| session.id == id)
            .next()
        else {
            return Ok(());
        };
        let response: PollResponse = match result {
            Ok(response) => expect(&self.call, *response)?,
            Err(error) => return self.abandon(&session, Some(&error)),
        };
        if !response.refusal.is_empty() {
            return Err(self.call.refused(response.refusal).into());
        }
        if response.session_lost {
            return self.abandon(&session, None);
        }
        if !response.delay.is_empty() {
            self.last_problem = format!("store {store}: {}", response.delay);
        }
        let mut has_markers = false;
        for item in response.items {
            if matches!(
                item.kind(),
                ItemKind::Change | ItemKind::DeleteRange | ItemKind::Row
            ) {
                self.merger.on_data(item)?;
            } else {
                has_markers = true;
                self.on_marker(&mut session, item)?;
            }
        }
        session.is_polling = false;
        if !session.spans.is_empty() {
            self.sessions.insert(store, session);
        }
        if (has_markers || self.merger.limit != u64::MAX) && self.merger.advance()? {
            self.sessions.clear();
            self.must_locate = true;
        }
        Ok(())
    }

    fn on_marker(&mut self, session: &mut Session, item: Item) -> Result<(), WatchError> {
        let Some((start, route)) = session.spans.get(&item.span) else {
            return Ok(());
        };
        self.merger.on_marker(start, item.kind(), item.ts)?;
        match item.kind() {
            // A long catch-up is progress even while it yields no event.
            ItemKind::Started => {
                (self.backoff, self.progress_at) = (Duration::ZERO, self.router.runtime.now())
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
        Ok(())
    }

    /// Frees the spans of a session that may have lost a response.
    fn abandon(&mut self, session: &Session, error: Option<&CallError>) -> Result<(), WatchError> {
        self.must_locate = true;
        for (start, route) in session.spans.values() {
            self.merger.on_marker(start, ItemKind::Ended, 0)?;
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

    fn note(&mut self, failure: Failure) -> Result<(), Error> {
        match failure {
            Failure::Retryable(retry) => self.last_problem = retry.text,
            Failure::Final(error) => return Err(error),
        }
        Ok(())
    }
}
