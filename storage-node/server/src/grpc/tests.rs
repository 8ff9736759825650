//! Tests of the gRPC server through an HTTP/2 client.

use super::messages::{Chunks, LargeMessageGate, framed};
use super::*;
use futures::future::join_all;
use h2::SendStream;
use h2::client::{ResponseFuture, SendRequest};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::{AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::Semaphore;
use tokio::task::{JoinHandle, yield_now};
use tonic::codegen::http::Request;
use tonic::service::Routes;
use tonic::{Code, Status};

const NEVER: Duration = Duration::from_secs(3600);
const TEST_TIMEOUT: Duration = Duration::from_secs(30);
const SOCKET_BYTES: usize = 4096;

/// Echoes `/one`, each message of `/many` except "wait", and `/late` once it gets a permit. Other
/// paths go to tonic.
#[derive(Clone)]
struct Echo {
    late: Arc<Semaphore>,
    /// Calls of `/late` and `/many` have a clone while they last.
    calls: Arc<()>,
    echoed: Arc<AtomicUsize>,
    gate: LargeMessageGate,
    routes: Routes,
}

fn frame(message: &[u8]) -> Bytes {
    framed(message.len(), |bytes| bytes.extend(message)).into()
}

impl Service for Echo {
    fn accept(&self, call: Call) -> Option<impl Future<Output = ()> + Send> {
        let is_late = call.path() == "/late";
        if is_late || call.path() == "/one" {
            return Some(call.unary(&self.gate, move |message| async move {
                if is_late {
                    let _lasts = self.calls.clone();
                    self.late.acquire().await.expect("never closed").forget();
                }
                Ok(frame(&message))
            }));
        }
        if call.path() != "/many" {
            call.route(self.routes.clone());
            return None;
        }
        let (mut messages, mut sending) = call.stream(&self.gate)?;
        let (lasts, echoed) = (self.calls.clone(), self.echoed.clone());
        tokio::spawn(async move {
            let _lasts = lasts;
            while let Some(message) = messages.next().await.ok()? {
                if message == "wait" {
                    return sending.unless_gone(std::future::pending()).await;
                }
                sending.send(frame(&message)).await?;
                echoed.fetch_add(message.len(), Ordering::Relaxed);
            }
            sending.end(Err(Status::aborted("no more")));
            Some(())
        });
        None
    }
}

struct Served {
    echo: Echo,
    /// The reference count of `echo.calls` while no call runs.
    clones: usize,
    stop: CancellationToken,
    task: JoinHandle<Result<(), h2::Error>>,
}

impl Served {
    fn start(keep_alive: Duration) -> (Self, DuplexStream) {
        let echo = Echo {
            late: Arc::new(Semaphore::new(0)),
            calls: Arc::default(),
            echoed: Arc::default(),
            gate: LargeMessageGate::default(),
            routes: Routes::new(tonic_health::server::health_reporter().1),
        };
        let (near, far) = duplex(SOCKET_BYTES);
        let (service, stop) = (echo.clone(), CancellationToken::new());
        let stops = stop.clone();
        let served = Self {
            clones: Arc::strong_count(&echo.calls),
            task: tokio::spawn(async move { serve_one(far, &service, &stops, keep_alive).await }),
            echo,
            stop,
        };
        (served, near)
    }

    async fn with_client(keep_alive: Duration) -> (Self, Client) {
        let (served, socket) = Self::start(keep_alive);
        let (client, connection) = h2::client::handshake(socket).await.expect("HTTP/2");
        tokio::spawn(connection);
        (served, Client(client))
    }

    async fn until_calls_are(&self, count: usize) {
        until(|| Arc::strong_count(&self.echo.calls) == self.clones + count).await;
    }

    async fn ends(self) {
        let ended = timeout(TEST_TIMEOUT, self.task).await.expect("it ends");
        ended.expect("no panic").expect("no error");
    }
}

async fn until(condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < TEST_TIMEOUT, "timed out");
        yield_now().await;
    }
}

struct Client(SendRequest<Bytes>);

impl Client {
    fn begin(&self, path: &str, headers: &[(&str, &str)]) -> (ResponseFuture, SendStream<Bytes>) {
        let request = Request::post(format!("http://store{path}"));
        let with = |request: tonic::codegen::http::request::Builder, header: &(&str, &str)| {
            request.header(header.0, header.1)
        };
        let request = headers.iter().fold(request, with).body(());
        let sent = self.0.clone().send_request(request.expect("fine"), false);
        sent.expect("the connection is there")
    }

    fn send(&self, path: &str, headers: &[(&str, &str)], messages: &[&[u8]]) -> ResponseFuture {
        let (response, mut stream) = self.begin(path, headers);
        let bytes: Vec<_> = messages.iter().flat_map(|one| frame(one)).collect();
        stream.send_data(bytes.into(), true).expect("it is open");
        response
    }
}

/// Returns the messages and status of a response.
async fn receive(response: ResponseFuture) -> (Vec<Bytes>, Code) {
    let read = async {
        let (head, body) = response.await.expect("a response").into_parts();
        assert_eq!(head.headers["content-type"], "application/grpc");
        let (mut chunks, mut read) = (Chunks(body), Vec::new());
        let mut messages = Messages::new(&mut chunks, LargeMessageGate::default());
        while let Some(message) = messages.next().await.expect("whole ones") {
            read.push(message);
        }
        let trailers = chunks.0.trailers().await.expect("an end");
        let status = Status::from_header_map(&trailers.unwrap_or(head.headers));
        (read, status.expect("a status").code())
    };
    timeout(TEST_TIMEOUT, read).await.expect("an answer")
}

fn ok(message: &[u8]) -> (Vec<Bytes>, Code) {
    (vec![Bytes::copy_from_slice(message)], Code::Ok)
}

#[tokio::test]
async fn calls_of_any_size_run_concurrently() {
    let (served, client) = Served::with_client(NEVER).await;
    let late = client.send("/late", &[], &[b"last"]);
    let sizes = [0, 1, 300, 20_000, 2 * STREAM_WINDOW as usize];
    let sent = sizes.into_iter().chain(0..500);
    let sent: Vec<_> = sent.map(|size| vec![size as u8; size]).collect();
    let calls = sent
        .iter()
        .map(|one| receive(client.send("/one", &[], &[one])));
    for (receive, sent) in join_all(calls).await.into_iter().zip(&sent) {
        assert!(receive == ok(sent), "of {} bytes", sent.len());
    }
    served.echo.late.add_permits(1);
    assert_eq!(receive(late).await, ok(b"last"));
}

#[tokio::test]
async fn a_call_that_is_refused_leaves_its_connection_as_it_was() {
    let (served, client) = Served::with_client(NEVER).await;
    let (gzip, soon) = ([("grpc-encoding", "gzip")], [("grpc-timeout", "1m")]);
    for (response, code) in [
        (client.send("/one", &[], &[]), Code::Internal),
        (client.send("/one", &[], &[b"a", b"b"]), Code::Internal),
        (client.send("/one", &gzip, &[b"a"]), Code::Unimplemented),
        (client.send("/many", &gzip, &[b"a"]), Code::Unimplemented),
        (client.send("/none", &[], &[b"a"]), Code::Unimplemented),
        (client.send("/late", &soon, &[b"a"]), Code::Cancelled),
    ] {
        assert_eq!(receive(response).await, (Vec::new(), code));
    }
    served.until_calls_are(0).await;
    let plain = client.send("/one", &[("grpc-encoding", "identity")], &[b"a"]);
    assert_eq!(receive(plain).await, ok(b"a"));
}

#[tokio::test]
async fn client_reset_cancels_handlers() {
    let (served, client) = Served::with_client(NEVER).await;
    let calls = (
        client.send("/late", &[], &[b""]),
        client.begin("/many", &[]),
        client.send("/many", &[], &[b"wait"]),
    );
    served.until_calls_are(3).await;
    drop(calls);
    served.until_calls_are(0).await;
}

#[tokio::test]
async fn a_stream_goes_no_faster_than_its_client_reads() {
    let (served, client) = Served::with_client(NEVER).await;
    let sent = vec![vec![7; 10_000]; 200];
    let messages: Vec<_> = sent.iter().map(Vec::as_slice).collect();
    let response = client.send("/many", &[], &messages);
    let echoed = || served.echo.echoed.load(Ordering::Relaxed);
    // Send twice as much on a second stream, so that the first has arrived completely when it ends.
    let other = vec![0; 4_000_000];
    let (_, mut second) = client.begin("/one", &[]);
    second.reserve_capacity(other.len());
    second.send_data(frame(&other), false).expect("it is open");
    second.reserve_capacity(1);
    poll_fn(|context| second.poll_capacity(context)).await;
    until(|| second.capacity() > 0).await;
    assert!((1..100_000).contains(&echoed()), "{}", echoed());
    let (read, code) = receive(response).await;
    assert!(read == sent && code == Code::Aborted);
}

#[tokio::test]
async fn tonic_services_respond() {
    let (_served, client) = Served::with_client(NEVER).await;
    let check = |message| client.send("/grpc.health.v1.Health/Check", &[], &[message]);
    // Field 1 is the service name in the request, and the status in the response (1 is SERVING).
    assert_eq!(receive(check(b"")).await, ok(&[8, 1]));
    assert_eq!(receive(check(b"\n\x01x")).await.1, Code::NotFound);
}

#[tokio::test]
async fn shutdown_completes_calls_in_flight() {
    let (served, client) = Served::with_client(NEVER).await;
    let late = client.send("/late", &[], &[b"a"]);
    served.until_calls_are(1).await;
    served.stop.cancel();
    let readiness = || futures::FutureExt::now_or_never(client.0.clone().ready());
    until(|| readiness().is_some_and(|ready| ready.is_err())).await;
    served.echo.late.add_permits(1);
    assert_eq!(receive(late).await, ok(b"a"));
    served.ends().await;
}

#[tokio::test]
async fn unresponsive_client_is_disconnected() {
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    for sent in [&preface[..3], preface] {
        let (served, mut socket) = Served::start(Duration::from_millis(10));
        socket.write_all(sent).await.expect("it is open");
        served.ends().await;
    }
}

#[tokio::test]
async fn a_client_that_answers_pings_stays() {
    // The client and server share a thread, so both run many times in this interval even on a slow
    // machine.
    let keep_alive = Duration::from_millis(500);
    let (_served, client) = Served::with_client(keep_alive).await;
    tokio::time::sleep(3 * keep_alive).await;
    assert_eq!(receive(client.send("/one", &[], &[b"a"])).await, ok(b"a"));
}
