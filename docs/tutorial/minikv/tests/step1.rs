//! Step 1: the map, the service and the client.

use crate::support::{process::Processes, *};
use minikv::api::{Error, Range, Reply, Request, WriteId};
use minikv::proto::{self, kv_server::Kv};
use minikv::service::{Backend, Service};
use minikv::{client, map::Map, net::Listener};
use std::sync::atomic::{AtomicBool, Ordering};
use tonic::IntoRequest;

#[test]
fn task_1_1_a_scan_respects_its_range_and_limit() {
    let mut map = Map::default();
    for pair in pairs("c=3 a=1 b=2") {
        map.pairs.insert(pair.key, pair.value);
    }
    assert_eq!(map.scan(&range(".."), 9), pairs("a=1 b=2 c=3"));
    assert_eq!(
        map.scan(&range("b..c"), 9),
        pairs("b=2"),
        "a range includes its start, but not its end"
    );
    assert_eq!(map.scan(&range("aa.."), 1), pairs("b=2"));
    assert_eq!(map.scan(&range(".."), 2), pairs("a=1 b=2"));
    assert_eq!(map.scan(&range(".."), 0), []);
    assert_eq!(map.scan(&range("..bb"), 9), pairs("a=1 b=2"));
    assert_eq!(map.scan(&range("b..b"), 9), []);
    assert_eq!(map.scan(&range("c..a"), 9), [], "a backward range is empty");
}

#[test]
fn task_1_2_reads_see_writes_and_writes_return_the_previous_value() {
    let mut map = Map::default();
    assert_eq!(map.write(&put(id(1, 1), "k", "old")), NO_VALUE);
    assert_eq!(map.write(&put(id(1, 2), "k", "new")), value("old"));
    assert_eq!(map.read(&get("k")), value("new"));
    assert_eq!(map.read(&scan("..", 9)), Ok(Reply::Pairs(pairs("k=new"))));
    assert_eq!(map.write(&delete(id(1, 3), "k")), value("new"));
    assert_eq!(map.write(&delete(id(1, 4), "k")), NO_VALUE);
    assert_eq!(map.read(&get("k")), NO_VALUE);
}

#[test]
fn task_1_2_a_request_concerns_only_its_own_keys() {
    let mut map = Map::default();
    for (sequence, key) in (1..).zip(["a", "b", "c", "d"]) {
        assert_eq!(map.write(&put(id(1, sequence), key, "")), NO_VALUE);
    }
    assert_eq!(map.write(&delete(id(1, 5), "c")), value(""));
    assert_eq!(map.read(&get("d")), value(""), "an empty value is a value");
    assert_eq!(map.read(&get("c")), NO_VALUE);
    assert_eq!(
        map.read(&scan("b..d", 9)),
        Ok(Reply::Pairs(pairs("b="))),
        "the scan lost its range"
    );
    assert_eq!(
        map.read(&scan("..", 2)),
        Ok(Reply::Pairs(pairs("a= b="))),
        "the scan lost its limit"
    );
}

#[test]
fn task_1_2_a_request_of_the_wrong_kind_is_invalid() {
    assert!(is_invalid(Map::default().write(&get("k"))));
    assert!(is_invalid(Map::default().read(&delete(id(1, 1), "k"))));
}

/// A backend that accepts exactly one request.
struct Expecting {
    request: Request,
    result: Result<Reply, Error>,
    was_called: AtomicBool,
}

#[tonic::async_trait]
impl Backend for Expecting {
    async fn execute(&self, request: Request) -> Result<Reply, Error> {
        assert_eq!(request, self.request, "the request changed on its way");
        let was_called = self.was_called.swap(true, Ordering::Relaxed);
        assert!(!was_called, "the request arrived twice");
        self.result.clone()
    }
}

fn expecting(request: &Request, result: &Result<Reply, Error>) -> Box<Expecting> {
    Box::new(Expecting {
        request: request.clone(),
        result: result.clone(),
        was_called: AtomicBool::new(false),
    })
}

/// Returns requests of every kind, each with the results that a backend may give it.
fn exchanges() -> Vec<(Request, Result<Reply, Error>)> {
    let requests = [
        get("k"),
        get("other"),
        put(id(7, 8), "k", "v"),
        put(id(u64::MAX, 1), "other", ""),
        delete(id(7, 9), "k"),
        delete(id(2, u64::MAX), "other"),
        scan("a..z", 5),
        scan("m..", 0),
        Request::Scan {
            range: Range::new("", Some("")),
            limit: u32::MAX,
        },
    ];
    let mut exchanges = Vec::new();
    for request in requests {
        let mut results = match request {
            Request::Scan { .. } => vec![
                Ok(Reply::Pairs(pairs("k=v m="))),
                Ok(Reply::Pairs(Vec::new())),
            ],
            _ => vec![value("old"), value(""), NO_VALUE],
        };
        results.push(Err(Error::NotLeader));
        results.push(Err(Error::WrongGroup));
        results.push(Err(Error::Invalid("bad".into())));
        results.push(Err(Error::Unavailable("down".into())));
        exchanges.extend(results.into_iter().map(|result| (request.clone(), result)));
    }
    exchanges
}

/// Calls the service directly, without a network.
async fn call(service: Service, request: Request) -> Result<Reply, Error> {
    let WriteId { client, sequence } = request.write_id().unwrap_or(id(0, 0));
    Ok(match request {
        Request::Get { key } => {
            let call = proto::GetRequest { key };
            Reply::Value(service.get(call.into_request()).await?.into_inner().value)
        }
        Request::Put { key, value, .. } => {
            let call = proto::PutRequest {
                key,
                value,
                client,
                sequence,
            };
            let response = service.put(call.into_request()).await?;
            Reply::Value(response.into_inner().previous)
        }
        Request::Delete { key, .. } => {
            let call = proto::DeleteRequest {
                key,
                client,
                sequence,
            };
            let response = service.delete(call.into_request()).await?;
            Reply::Value(response.into_inner().previous)
        }
        Request::Scan { range, limit } => {
            let Range { start, end } = range;
            let call = proto::ScanRequest { start, end, limit };
            Reply::Pairs(service.scan(call.into_request()).await?.into_inner().pairs)
        }
        Request::Admin(_) => unreachable!("`admin` is given"),
    })
}

#[tokio::test]
async fn task_1_3_the_service_passes_on_every_field() {
    for (request, result) in exchanges() {
        let backend = expecting(&request, &result);
        assert_eq!(
            call(Service { backend }, request.clone()).await,
            result,
            "the service changed the backend's answer to {request:?}"
        );
    }
}

#[tokio::test]
async fn task_1_4_requests_replies_and_errors_cross_the_network() {
    for (request, result) in exchanges() {
        let folder = tempfile::tempdir().unwrap();
        let listener = Listener::open(folder.path()).unwrap();
        let mut connection = listener.address.connect().unwrap();
        tokio::spawn(listener.serve(expecting(&request, &result)));
        assert_eq!(
            client::send(&mut connection, request.clone()).await,
            result,
            "the client did not return the server's answer to {request:?}"
        );
    }
}

#[test]
fn run_1_a_put_and_a_get_between_processes() {
    let mut all = Processes::new();
    all.start_server("serve data");
    assert_eq!(all.run("client data put apple red"), "ok");
    assert_eq!(all.run("client data get apple"), "red");
    assert_eq!(all.run("client data scan"), "apple = red");
    assert_eq!(all.run("client data delete apple"), "ok, was red");
    assert_eq!(all.run("client data get apple"), "(none)");
    assert!(all.run("serve ./data").contains("another server is using"));
}
