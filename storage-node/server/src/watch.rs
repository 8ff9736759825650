//! The public watch service (`watchpb.proto`). The store runs the SDK's watch for the caller, as a client
//! of its own cluster, so the caller needs no routing.
//!
//! A watch is polled only while its gRPC stream accepts data. Each reserves its memory when it starts. The
//! store's client is a node, so the caller is authorized here, and again whenever the policy changes.

use crate::access::{Denial, require_policy};
use crate::config::Config;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use prost::Message;
use std::sync::Arc;
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};
use yadkv_access_server::{Gate, PerTenant, Principal};
use yadkv_client::watch::{Cursor, Event, KeyRange, Previous, Watch, WatchBuilder, WatchError};
use yadkv_client::{Api, Client, Error, Options};
use yadkv_proto::access::REFUSED;
use yadkv_proto::accesspb::Role;
use yadkv_proto::space::Space;
use yadkv_proto::watchpb::event::Kind;
use yadkv_proto::watchpb::{self, WatchRequest, WatchResponse, watch_server};

/// The default and the largest `buffer_bytes`.
const BUFFER_BYTES: u32 = 4 << 20;
const BUFFER_BYTES_MAX: u32 = 64 << 20;
/// The reservation for a watch's responses in flight.
const BASE_BYTES: u32 = 1 << 20;
/// The size at which a response ends. gRPC clients accept 4 MiB by default.
const RESPONSE_BYTES: usize = 256 << 10;

pub struct WatchService {
    gate: Gate,
    pd: Vec<String>,
    options: Options,
    /// All watches share this client's connections.
    client: OnceCell<Client>,
    /// One permit per byte.
    memory: Arc<Semaphore>,
    /// Each tenant may reserve half of that, so that it cannot keep the others from watching. The largest watch
    /// always fits.
    shares: PerTenant<Semaphore>,
    share_bytes: usize,
    stop: CancellationToken,
}

impl WatchService {
    pub fn new(config: &Config, gate: Gate, stop: CancellationToken) -> Self {
        Self {
            gate,
            pd: config.store.pd.clone(),
            options: Options {
                tls: config.client_tls(),
                ..Options::default()
            },
            client: OnceCell::new(),
            memory: Arc::new(Semaphore::new(config.watch_bytes())),
            shares: PerTenant::default(),
            share_bytes: (config.watch_bytes() / 2).max((BASE_BYTES + BUFFER_BYTES_MAX) as usize),
            stop,
        }
    }

    /// Reserves a watch's memory until the permits are dropped.
    fn reserve(
        &self,
        principal: &Principal,
        bytes: u32,
    ) -> Result<Vec<OwnedSemaphorePermit>, Status> {
        let mut permits = Vec::new();
        let session = self.gate.session(principal);
        if session.is_restricted() {
            let share = self
                .shares
                .of(&session, || Semaphore::new(self.share_bytes));
            permits.push(share.try_acquire_many_owned(bytes).map_err(|_| {
                Status::resource_exhausted(
                    "this principal has used up its share of the store's memory for watches: use another store, or fewer watches",
                )
            })?);
        }
        permits.push(self.memory.clone().try_acquire_many_owned(bytes).map_err(|_| {
            Status::resource_exhausted(
                "this store's memory for watches is used up: use another store, or raise store.memory",
            )
        })?);
        Ok(permits)
    }

    async fn connect(&self, api: Api) -> Result<Client, Error> {
        let shared = self
            .client
            .get_or_try_init(|| Client::connect(&self.pd, self.options.clone()))
            .await?;
        if api == self.options.api {
            return Ok(shared.clone());
        }
        Client::connect_with(
            shared.runtime().clone(),
            &self.pd,
            Options {
                api,
                ..self.options.clone()
            },
        )
        .await
    }

    async fn build(&self, request: WatchRequest, range: KeyRange) -> Result<WatchBuilder, Status> {
        let api = match (request.api_v1, request.keyspace) {
            (true, keyspace) if keyspace.is_empty() => Api::V1,
            (true, _) => {
                return Err(Status::invalid_argument(
                    "API V1 has no keyspaces: omit keyspace or api_v1",
                ));
            }
            (false, keyspace) if keyspace.is_empty() => Api::default(),
            (false, keyspace) => Api::V2 { keyspace },
        };
        let KeyRange { start, end } = range;
        let cursor = (!request.cursor.is_empty())
            .then(|| request.cursor.parse::<Cursor>())
            .transpose();
        let cursor = cursor.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let client = self
            .connect(api)
            .await
            .map_err(|error| status(error.into()))?;
        let mut watch = match request.transactional {
            true => client.transactions().watch(start, end),
            false => client.raw().watch(start, end),
        };
        if request.snapshot {
            watch = watch.with_snapshot();
        }
        if request.ordered {
            watch = watch.ordered();
        }
        if request.previous {
            watch = watch.with_previous();
        }
        if request.live_only {
            watch = watch.live_only();
        }
        Ok(watch.after(cursor))
    }
}

#[tonic::async_trait]
impl watch_server::Watch for WatchService {
    async fn watch(
        &self,
        request: Request<WatchRequest>,
    ) -> Result<Response<BoxStream<'static, Result<WatchResponse, Status>>>, Status> {
        let principal = request.extensions().get().cloned();
        let request = request.into_inner();
        let caller = Authorization {
            changes: self.gate.changes(),
            gate: self.gate.clone(),
            principal: principal.ok_or_else(|| Status::internal("the caller is unknown"))?,
            keyspace: (!request.api_v1).then(|| request.keyspace.clone()),
            txn: request.transactional,
            range: range_of(&request)?,
        };
        caller.check()?;
        let buffer_bytes = match request.buffer_bytes {
            0 => BUFFER_BYTES,
            bytes @ ..=BUFFER_BYTES_MAX => bytes,
            _ => {
                return Err(Status::invalid_argument(
                    "buffer_bytes may be at most 64 MiB",
                ));
            }
        };
        let reserved = BASE_BYTES + if request.ordered { buffer_bytes } else { 0 };
        let permit = self.reserve(&caller.principal, reserved)?;
        let watch = self
            .build(request, caller.range.clone())
            .await?
            .buffer_bytes(buffer_bytes as usize)
            .await
            .map_err(status)?;
        let responses = stream::unfold(
            (watch, caller, permit),
            async |(mut watch, mut caller, permit)| {
                let response = tokio::select! {
                    biased;
                    refusal = caller.revoked() => Err(refusal),
                    response = next_response(&mut watch) => response?.map_err(status),
                };
                Some((response, (watch, caller, permit)))
            },
        );
        let stopping = stream::iter([Err(Status::unavailable(
            "the store is stopping: try another",
        ))]);
        Ok(Response::new(
            responses
                .take_until(self.stop.clone().cancelled_owned())
                .chain(stopping)
                .boxed(),
        ))
    }
}

fn range_of(request: &WatchRequest) -> Result<KeyRange, Status> {
    match KeyRange::new(request.start.clone(), request.end.clone()) {
        range if request.prefix.is_empty() => Ok(range),
        range if range == KeyRange::default() => Ok(KeyRange::prefix(request.prefix.clone())),
        _ => Err(Status::invalid_argument(
            "give either prefix, or start and end",
        )),
    }
}

/// The caller of a watch, and the keys for which it needs the read role.
struct Authorization {
    gate: Gate,
    changes: tokio::sync::watch::Receiver<()>,
    principal: Principal,
    /// The keyspace as the request names it, or `None` in API V1.
    keyspace: Option<String>,
    txn: bool,
    range: KeyRange,
}

impl Authorization {
    fn check(&self) -> Result<(), Status> {
        require_policy(&self.gate, &self.principal).map_err(Denial::into_status)?;
        let session = self.gate.session(&self.principal);
        let id = |name: &String| match session.table.keyspace_named(name) {
            _ if name.is_empty() => 0,
            Some(keyspace) => keyspace.id,
            // No grant has a keyspace that this store does not know yet.
            None => u16::MAX as u32 + 1,
        };
        let space = Space {
            keyspace: self.keyspace.as_ref().map(id),
            txn: self.txn,
        };
        let checked = session
            .rights
            .check_user_range(Role::Read, space, &self.range);
        session
            .decide("Watch", checked)
            .map_err(Status::permission_denied)
    }

    /// Completes once the caller may no longer read the keys.
    async fn revoked(&mut self) -> Status {
        while self.changes.changed().await.is_ok() {
            if let Err(refusal) = self.check() {
                return refusal;
            }
        }
        std::future::pending().await
    }
}

/// Waits for an event, and adds those that are ready up to the next checkpoint.
async fn next_response(watch: &mut Watch) -> Option<Result<WatchResponse, WatchError>> {
    let (mut response, mut bytes, mut next) =
        (WatchResponse::default(), 0, Some(watch.next().await?));
    while let Some(event) = next.take() {
        match event.map(encode) {
            Err(error) => return Some(Err(error)),
            Ok(Err(cursor)) => {
                (response.cursor, response.timestamp) =
                    (cursor.to_string(), cursor.timestamp().version())
            }
            Ok(Ok(event)) => {
                bytes += event.encoded_len();
                response.events.push(event);
                if bytes < RESPONSE_BYTES {
                    next = watch.next().now_or_never().flatten();
                }
            }
        }
    }
    Some(Ok(response))
}

/// Converts an event, or returns the cursor of a checkpoint.
fn encode(event: Event) -> Result<watchpb::Event, Cursor> {
    let of_range = |kind: Kind, range: KeyRange, timestamp| watchpb::Event {
        kind: kind.into(),
        key: range.start,
        end: range.end,
        timestamp,
        ..Default::default()
    };
    let of_key = |kind: Kind, key, timestamp, previous: Option<Previous>| {
        let (previous_value, previous_timestamp) = previous
            .map(|one| (one.value, one.timestamp.version()))
            .unwrap_or_default();
        watchpb::Event {
            kind: kind.into(),
            key,
            timestamp,
            previous_value,
            previous_timestamp,
            ..Default::default()
        }
    };
    Ok(match event {
        Event::Put {
            key,
            value,
            timestamp,
            expires_ms,
            previous,
            ..
        } => watchpb::Event {
            value,
            expires_ms: expires_ms.unwrap_or(0),
            ..of_key(Kind::Put, key, timestamp.version(), previous)
        },
        Event::Delete {
            key,
            timestamp,
            previous,
            ..
        } => of_key(Kind::Delete, key, timestamp.version(), previous),
        Event::DeleteRange {
            range, timestamp, ..
        } => of_range(Kind::DeleteRange, range, timestamp.version()),
        Event::Reset(range) => of_range(Kind::Reset, range, 0),
        Event::Checkpoint(cursor) => return Err(cursor),
    })
}

fn status(error: WatchError) -> Status {
    let text = error.to_string();
    match error {
        WatchError::TooOld { .. } => Status::out_of_range(text),
        WatchError::Client(Error::Refused { .. }) if text.contains(REFUSED) => {
            Status::permission_denied(text)
        }
        WatchError::Client(Error::Refused { .. }) => Status::invalid_argument(text),
        WatchError::Client(Error::TooLarge { .. }) => Status::resource_exhausted(text),
        WatchError::Client(Error::UnknownKeyspace(_)) => Status::not_found(text),
        WatchError::Client(_) => Status::unavailable(text),
    }
}
