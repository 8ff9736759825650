//! The public watch service (`watchpb.proto`). The store runs the SDK's watch for the caller, as a client
//! of its own cluster, so the caller needs no routing.
//!
//! A watch is polled only while its gRPC stream accepts data. Each reserves its memory when it starts.

use crate::config::Config;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use prost::Message;
use std::sync::Arc;
use tokio::sync::{OnceCell, Semaphore};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};
use yadkv_client::watch::{Cursor, Event, KeyRange, Previous, Watch, WatchBuilder, WatchError};
use yadkv_client::{Api, Client, Error, Options};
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
    pd: Vec<String>,
    options: Options,
    /// All watches share this client's connections.
    client: OnceCell<Client>,
    /// One permit per byte.
    memory: Arc<Semaphore>,
    stop: CancellationToken,
}

impl WatchService {
    pub fn new(config: &Config, stop: CancellationToken) -> Self {
        Self {
            pd: config.store.pd.clone(),
            options: Options {
                tls: config.client_tls(),
                ..Options::default()
            },
            client: OnceCell::new(),
            memory: Arc::new(Semaphore::new(config.watch_bytes())),
            stop,
        }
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

    async fn build(&self, request: WatchRequest) -> Result<WatchBuilder, Status> {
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
        let KeyRange { start, end } = match KeyRange::new(request.start, request.end) {
            range if request.prefix.is_empty() => range,
            range if range == KeyRange::default() => KeyRange::prefix(request.prefix),
            _ => {
                return Err(Status::invalid_argument(
                    "give either prefix, or start and end",
                ));
            }
        };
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
        let request = request.into_inner();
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
        let full = |_| {
            Status::resource_exhausted(
                "this store's memory for watches is used up: use another store, or raise store.memory",
            )
        };
        let permit = self
            .memory
            .clone()
            .try_acquire_many_owned(reserved)
            .map_err(full)?;
        let watch = self
            .build(request)
            .await?
            .buffer_bytes(buffer_bytes as usize)
            .await
            .map_err(status)?;
        let responses = stream::unfold((watch, permit), async |(mut watch, permit)| {
            Some((
                next_response(&mut watch).await?.map_err(status),
                (watch, permit),
            ))
        });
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
        WatchError::Client(Error::Refused { .. }) => Status::invalid_argument(text),
        WatchError::Client(Error::TooLarge { .. }) => Status::resource_exhausted(text),
        WatchError::Client(Error::UnknownKeyspace(_)) => Status::not_found(text),
        WatchError::Client(_) => Status::unavailable(text),
    }
}
