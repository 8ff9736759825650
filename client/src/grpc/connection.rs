//! A lazily established connection to one server.
//!
//! At most one connection attempt is in flight. Failed attempts back off exponentially, and calls
//! made during the backoff fail immediately with `NotSent`.

use crate::runtime::CallError;
use parking_lot::Mutex;
use std::time::{Duration, Instant};
use tonic::Status;
use tonic::transport::Channel;
use yadkv_proto::backoff::Backoff;
use yadkv_proto::grpc::PIECE;
use yadkv_tls::{Connector, Tls, error_text};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));

/// A hung server or a silent network is detected after the interval plus the timeout.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// A ping may wait behind a store's whole window, which takes 3.4 s at 10 Mbit/s.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(6);

/// The HTTP/2 flow-control window, large enough that a batch does not wait for round trips.
const WINDOW_BYTES: u32 = 8 * 1024 * 1024;

pub(super) struct Connection {
    address: String,
    tls: Tls,
    connector: Connector,
    state: Mutex<State>,
    connecting: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    channel: Option<Channel>,
    /// Identifies the connection, so that a late failure does not drop its replacement.
    generation: u64,
    /// `None` until an attempt fails.
    backoff: Option<Backoff>,
    not_before: Option<Instant>,
    last_error: String,
}

impl Connection {
    pub(super) fn new(address: &str, tls: &Tls) -> Self {
        Self {
            address: address.to_owned(),
            tls: tls.clone(),
            connector: tls.connector(),
            state: Mutex::new(State::default()),
            connecting: tokio::sync::Mutex::new(()),
        }
    }

    /// Returns a second connection to the same server.
    pub(super) fn another(&self) -> Self {
        Self::new(&self.address, &self.tls)
    }

    /// Returns the channel and its generation, connecting if necessary.
    pub(super) async fn channel(&self) -> Result<(Channel, u64), CallError> {
        if let Some(ready) = self.ready()? {
            return Ok(ready);
        }
        let _guard = self.connecting.lock().await;
        if let Some(ready) = self.ready()? {
            return Ok(ready);
        }
        let result = self.connect().await;
        let mut state = self.state.lock();
        match result {
            Ok(channel) => {
                state.generation += 1;
                state.channel = Some(channel.clone());
                state.backoff = None;
                state.not_before = None;
                Ok((channel, state.generation))
            }
            Err(text) => {
                let delay = state
                    .backoff
                    .get_or_insert(BACKOFF)
                    .delay(fastrand::u64(..));
                state.not_before = Some(Instant::now() + delay);
                state.last_error.clone_from(&text);
                Err(CallError::NotSent(text))
            }
        }
    }

    pub(super) fn explain(&self, status: &Status) -> String {
        self.connector.explain(status)
    }

    /// Drops a broken connection, so that the next call reconnects.
    pub(super) fn mark_broken(&self, generation: u64) {
        let mut state = self.state.lock();
        if state.generation == generation {
            state.channel = None;
        }
    }

    fn ready(&self) -> Result<Option<(Channel, u64)>, CallError> {
        let state = self.state.lock();
        if let Some(channel) = &state.channel {
            return Ok(Some((channel.clone(), state.generation)));
        }
        match state.not_before {
            Some(moment) if Instant::now() < moment => {
                Err(CallError::NotSent(state.last_error.clone()))
            }
            _ => Ok(None),
        }
    }

    async fn connect(&self) -> Result<Channel, String> {
        let endpoint = self
            .tls
            .endpoint(&self.address)
            .map_err(|error| format!("bad address {:?}: {error}", self.address))?
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_nodelay(true)
            .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
            .keep_alive_while_idle(true)
            .initial_connection_window_size(WINDOW_BYTES)
            .initial_stream_window_size(WINDOW_BYTES)
            .max_frame_size(PIECE);
        let connecting = endpoint.connect_with_connector(self.connector.clone());
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await;
        match connected {
            Ok(Ok(channel)) => Ok(channel),
            Ok(Err(error)) => Err(error_text::cause(&error)),
            Err(_) => Err(format!("no connection within {CONNECT_TIMEOUT:?}")),
        }
    }
}
