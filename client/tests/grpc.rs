//! Tests of the gRPC transport against in-process mock servers.
#![cfg(feature = "grpc")]
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_types,
    clippy::disallowed_methods
)]

use futures::FutureExt;
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};
use yadkv_client::grpc::{GrpcRuntime, Tls};
use yadkv_client::runtime::Runtime as _;
use yadkv_client::{Api, Client, Error, Options};
use yadkv_proto::pdpb::pd_server::{Pd, PdServer};
use yadkv_proto::tikvpb::batch_commands_request::request::Cmd as Command;
use yadkv_proto::tikvpb::batch_commands_response::{
    Response as Answer, response::Cmd as AnswerCmd,
};
use yadkv_proto::tikvpb::tikv_server::{Tikv, TikvServer};
use yadkv_proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse};
use yadkv_proto::{kvrpcpb, metapb, pdpb};

type Data = Arc<Mutex<BTreeMap<Vec<u8>, Vec<u8>>>>;

/// A store that accepts requests for any region.
#[derive(Clone, Default)]
struct Store {
    data: Data,
    frames: Arc<AtomicUsize>,
    commands: Arc<AtomicUsize>,
    /// The client ports from which gets have come.
    readers: Arc<Mutex<BTreeSet<u16>>>,
    /// Set if it closes every connection after its first.
    is_full: bool,
    accepted: Arc<AtomicUsize>,
}

#[tonic::async_trait]
impl Tikv for Store {
    async fn batch_commands(
        &self,
        request: Request<Streaming<BatchCommandsRequest>>,
    ) -> Result<Response<BoxStream<BatchCommandsResponse>>, Status> {
        let this = self.clone();
        let port = request.remote_addr().unwrap().port();
        let responses = request.into_inner().map(move |frame| {
            let frame = frame?;
            this.frames.fetch_add(1, Ordering::Relaxed);
            this.commands
                .fetch_add(frame.requests.len(), Ordering::Relaxed);
            let answer = |request: yadkv_proto::tikvpb::batch_commands_request::Request| Answer {
                cmd: request.cmd.map(|command| this.answer(command, port)),
            };
            // Responding out of order checks that the client matches responses by id.
            let mut both: Vec<_> = frame
                .request_ids
                .into_iter()
                .zip(frame.requests.into_iter().map(answer))
                .collect();
            both.reverse();
            let (request_ids, responses) = both.into_iter().unzip();
            Ok(BatchCommandsResponse {
                request_ids,
                responses,
                ..Default::default()
            })
        });
        Ok(Response::new(Box::pin(responses)))
    }

    async fn raw_compare_and_swap(
        &self,
        request: Request<kvrpcpb::RawCasRequest>,
    ) -> Result<Response<kvrpcpb::RawCasResponse>, Status> {
        let request = request.into_inner();
        let mut data = self.data.lock().unwrap();
        let before = data.get(&request.key[..]).cloned();
        let expected = (!request.previous_not_exist).then(|| request.previous_value.to_vec());
        let succeed = before == expected;
        if succeed {
            data.insert(request.key.to_vec(), request.value.to_vec());
        }
        Ok(Response::new(kvrpcpb::RawCasResponse {
            succeed,
            previous_not_exist: before.is_none(),
            previous_value: before.unwrap_or_default().into(),
            ..Default::default()
        }))
    }
}

impl Store {
    fn answer(&self, command: Command, port: u16) -> AnswerCmd {
        let mut data = self.data.lock().unwrap();
        match command {
            Command::Empty(_) => AnswerCmd::Empty(Default::default()),
            Command::RawGet(request) => {
                self.readers.lock().unwrap().insert(port);
                let value = data.get(&request.key[..]).cloned();
                AnswerCmd::RawGet(kvrpcpb::RawGetResponse {
                    not_found: value.is_none(),
                    value: value.unwrap_or_default().into(),
                    ..Default::default()
                })
            }
            Command::RawPut(request) => {
                data.insert(request.key.to_vec(), request.value.to_vec());
                AnswerCmd::RawPut(kvrpcpb::RawPutResponse::default())
            }
            other => panic!("{other:?}"),
        }
    }
}

#[derive(Clone)]
struct PlacementDriver {
    address: String,
    store: Arc<Mutex<String>>,
    last: Arc<AtomicU64>,
}

impl PlacementDriver {
    fn header() -> Option<pdpb::ResponseHeader> {
        Some(pdpb::ResponseHeader {
            cluster_id: 9,
            error: None,
        })
    }
}

#[tonic::async_trait]
impl Pd for PlacementDriver {
    async fn get_members(
        &self,
        _: Request<pdpb::GetMembersRequest>,
    ) -> Result<Response<pdpb::GetMembersResponse>, Status> {
        let member = pdpb::Member {
            client_urls: vec![format!("http://{}", self.address)],
            ..Default::default()
        };
        Ok(Response::new(pdpb::GetMembersResponse {
            header: Self::header(),
            members: vec![member.clone()],
            leader: Some(member),
            ..Default::default()
        }))
    }

    async fn get_region(
        &self,
        _: Request<pdpb::GetRegionRequest>,
    ) -> Result<Response<pdpb::GetRegionResponse>, Status> {
        let peer = metapb::Peer {
            id: 2,
            store_id: 1,
            ..Default::default()
        };
        Ok(Response::new(pdpb::GetRegionResponse {
            header: Self::header(),
            region: Some(metapb::Region {
                id: 3,
                region_epoch: Some(yadkv_proto::epoch::FIRST),
                peers: vec![peer],
                ..Default::default()
            }),
            leader: Some(peer),
            ..Default::default()
        }))
    }

    async fn get_store(
        &self,
        _: Request<pdpb::GetStoreRequest>,
    ) -> Result<Response<pdpb::GetStoreResponse>, Status> {
        Ok(Response::new(pdpb::GetStoreResponse {
            header: Self::header(),
            store: Some(metapb::Store {
                id: 1,
                address: self.store.lock().unwrap().clone(),
                ..Default::default()
            }),
            ..Default::default()
        }))
    }

    async fn tso(
        &self,
        request: Request<Streaming<pdpb::TsoRequest>>,
    ) -> Result<Response<BoxStream<pdpb::TsoResponse>>, Status> {
        let last = self.last.clone();
        let responses = request.into_inner().map(move |request| {
            let count = request?.count;
            let logical = last.fetch_add(u64::from(count), Ordering::SeqCst) + u64::from(count);
            Ok(pdpb::TsoResponse {
                header: Self::header(),
                count,
                timestamp: Some(pdpb::Timestamp {
                    physical: 1000,
                    logical: logical as i64,
                    suffix_bits: 0,
                }),
            })
        });
        Ok(Response::new(Box::pin(responses)))
    }
}

/// Serves a store on its own runtime, so that a shutdown also closes its connections.
async fn serve_store(store: Store) -> (String, Runtime) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (accepted, is_full) = (store.accepted.clone(), store.is_full);
    let service = TikvServer::new(store).max_decoding_message_size(usize::MAX);
    let server = tonic::transport::Server::builder().add_service(service);
    let runtime = Runtime::new().unwrap();
    runtime.spawn(async move {
        let connections = TcpListenerStream::new(TcpListener::from_std(listener).unwrap())
            .filter(move |_| accepted.fetch_add(1, Ordering::Relaxed) == 0 || !is_full);
        server.serve_with_incoming(connections).await.unwrap();
    });
    (address, runtime)
}

async fn serve_pd(store: &str) -> PlacementDriver {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let pd = PlacementDriver {
        address: listener.local_addr().unwrap().to_string(),
        store: Arc::new(Mutex::new(store.to_owned())),
        last: Arc::default(),
    };
    let server = tonic::transport::Server::builder().add_service(PdServer::new(pd.clone()));
    tokio::spawn(async move {
        server
            .serve_with_incoming(TcpListenerStream::new(listener))
            .await
            .unwrap();
    });
    pd
}

async fn connect(pd: &PlacementDriver) -> Client {
    let options = Options {
        api: Api::V1,
        timeout: Duration::from_secs(10),
        ..Options::default()
    };
    Client::connect([pd.address.clone()], options)
        .await
        .unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_share_frames_and_find_their_callers() {
    let store = Store::default();
    let (address, server) = serve_store(store.clone()).await;
    let client = connect(&serve_pd(&address).await).await;
    let raw = client.raw();
    raw.put("first", "alone").await.unwrap();
    let tasks = (0..2000).map(|number: u32| {
        let raw = raw.clone();
        tokio::spawn(async move {
            let key = format!("{number}");
            raw.put(key.clone(), key.clone()).await.unwrap();
            assert_eq!(raw.get(key.clone()).await.unwrap().unwrap(), key);
        })
    });
    for task in join_all(tasks).await {
        task.unwrap();
    }
    let (frames, commands) = (
        store.frames.load(Ordering::Relaxed),
        store.commands.load(Ordering::Relaxed),
    );
    assert_eq!(commands, 4001);
    assert!(frames < commands / 2, "{frames} frames");
    let big = vec![7; 6 * 1024 * 1024];
    raw.put("big", big.clone()).await.unwrap();
    assert_eq!(raw.get("big").await.unwrap().unwrap(), big);
    let swap = raw
        .compare_and_swap("first", Some("alone".into()), "swapped")
        .await
        .unwrap();
    assert!(swap.swapped);
    server.shutdown_background();
}

/// Sends gets in rounds until the condition holds, and fails if any of them does.
async fn get_until(
    runtime: &GrpcRuntime,
    address: &str,
    at_once: usize,
    mut is_done: impl FnMut() -> bool,
) {
    let timeout = Duration::from_secs(30);
    let get = |_| runtime.store(address, kvrpcpb::RawGetRequest::default().into(), timeout);
    let rounds = async {
        while !is_done() {
            for response in join_all((0..at_once).map(get)).await {
                response.unwrap();
            }
        }
    };
    tokio::time::timeout(timeout, rounds)
        .await
        .expect("the condition holds");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 8)]
async fn a_busy_client_opens_a_connection_for_every_two_threads() {
    let store = Store::default();
    let (address, server) = serve_store(store.clone()).await;
    let runtime = GrpcRuntime::new(Tls::off());
    let commands = || store.commands.load(Ordering::Relaxed);
    let readers = || store.readers.lock().unwrap().len();
    get_until(&runtime, &address, 128, || commands() > 2000).await;
    assert_eq!(store.accepted.load(Ordering::Relaxed), 1);

    get_until(&runtime, &address, 2000, || readers() == 4).await;
    let before = commands();
    get_until(&runtime, &address, 2000, || commands() > before + 10_000).await;
    assert_eq!(store.accepted.load(Ordering::Relaxed), 4);

    // Few commands share the frames of one connection again.
    store.readers.lock().unwrap().clear();
    let before = commands();
    get_until(&runtime, &address, 128, || commands() > before + 2000).await;
    assert_eq!(readers(), 1);
    server.shutdown_background();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 8)]
async fn no_command_is_lost_on_a_further_connection_that_the_store_closes() {
    let store = Store {
        is_full: true,
        ..Store::default()
    };
    let (address, server) = serve_store(store.clone()).await;
    let runtime = GrpcRuntime::new(Tls::off());
    let accepted = || store.accepted.load(Ordering::Relaxed);
    get_until(&runtime, &address, 1, || accepted() == 1).await;
    get_until(&runtime, &address, 1000, || accepted() >= 3).await;
    server.shutdown_background();
}

#[tokio::test]
async fn a_connection_that_the_store_closes_is_reported_once() {
    let store = Store {
        is_full: true,
        ..Store::default()
    };
    store.accepted.store(1, Ordering::Relaxed);
    let (address, server) = serve_store(store).await;
    let runtime = GrpcRuntime::new(Tls::off());
    let get = kvrpcpb::RawGetRequest::default().into();
    let answer = runtime.store(&address, get, Duration::from_secs(30)).await;
    server.shutdown_background();
    let text = answer.unwrap_err().to_string();
    assert!(!text.contains(": no response"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_dies_and_comes_back_elsewhere_is_found() {
    let store = Store::default();
    let (address, server) = serve_store(store.clone()).await;
    let pd = serve_pd(&address).await;
    let client = connect(&pd).await;
    let raw = client.raw();
    raw.put("a", "1").await.unwrap();
    server.shutdown_background();
    let waiting = tokio::spawn({
        let raw = raw.clone();
        async move { raw.get("a").await }
    });
    let swap = tokio::spawn({
        let raw = raw.clone();
        async move { raw.compare_and_swap("a", Some("1".into()), "2").await }
    });
    let (address, server) = serve_store(store).await;
    *pd.store.lock().unwrap() = address;
    let found = waiting.await.unwrap().unwrap().unwrap();
    assert!(found == "1" || found == "2", "{found:?}");
    match swap.await.unwrap() {
        Ok(swap) => assert!(swap.swapped),
        Err(error) => assert!(matches!(error, Error::OutcomeUnknown { .. }), "{error}"),
    }
    raw.put("a", "3").await.unwrap();
    server.shutdown_background();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timestamps_come_over_one_stream() {
    let pd = serve_pd("127.0.0.1:1").await;
    let client = connect(&pd).await;
    let mut last = client.timestamp().await.unwrap();
    for _ in 0..20 {
        let many = join_all((0..50).map(|_| client.timestamp())).await;
        for timestamp in many {
            let timestamp = timestamp.unwrap();
            assert!(timestamp > last);
            last = timestamp;
        }
    }
    assert_eq!(client.cluster_id(), 9);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connect_error_names_the_address() {
    let options = Options {
        timeout: Duration::from_millis(300),
        ..Options::default()
    };
    let error = Client::connect(["127.0.0.1:1"], options)
        .await
        .err()
        .unwrap();
    assert!(error.to_string().contains("127.0.0.1:1"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_of_addresses_is_accepted_and_a_malformed_one_is_refused_at_once() {
    let pd = serve_pd("127.0.0.1:1").await;
    let list = format!("127.0.0.1:1, http://{}/,", pd.address);
    let client = Client::connect([list], Options::default()).await.unwrap();
    assert_eq!(client.cluster_id(), 9);
    let malformed = [
        "",
        "localhost",
        ":2379",
        "127.0.0.1:",
        "127.0.0.1:0",
        "127.0.0.1:65536",
        "127.0.0.1:1;127.0.0.1:2",
        "127.0.0.1:1 127.0.0.1:2",
        "127.0.0.1:1/pd",
        "me@127.0.0.1:1",
        "tcp://127.0.0.1:1",
    ];
    for address in malformed {
        let error = Client::connect([address], Options::default()).await.err();
        assert!(
            matches!(error, Some(Error::Options(_))),
            "{address}: {error:?}"
        );
    }
}

#[test]
fn a_client_outlives_the_runtime_in_which_it_has_connected() {
    let runtime = || {
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap()
    };
    let servers = tokio::runtime::Runtime::new().unwrap();
    let (address, _store) = servers.block_on(serve_store(Store::default()));
    let pd = servers.block_on(serve_pd(&address));
    let client = runtime().block_on(connect(&pd));
    for value in ["first", "second"] {
        runtime().block_on(async {
            client.timestamp().await.unwrap();
            client.raw().put("key", value).await.unwrap();
            // This leaves the task that fetches timestamps unfinished.
            assert!(client.timestamp().now_or_never().is_none());
        });
    }
}

#[test]
fn a_runtime_that_nobody_drives_is_named_instead_of_a_server() {
    let servers = tokio::runtime::Runtime::new().unwrap();
    let (address, _store) = servers.block_on(serve_store(Store::default()));
    let pd = servers.block_on(serve_pd(&address));
    let idle = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let client = idle.block_on(connect(&pd));
    idle.block_on(client.raw().put("key", "first")).unwrap();
    let (raw, timestamp) = (client.raw(), client.timestamp());
    let (put, timestamp) =
        servers.block_on(async { tokio::join!(raw.put("key", "second"), timestamp) });
    for error in [put.unwrap_err(), timestamp.unwrap_err()] {
        let text = error.to_string();
        assert!(text.contains("background tasks do not run"), "{text}");
    }
}
