//! Step 1: the map, the service and the client.

use crate::support::{process::Processes, *};
use minikv::api::{Error, Reply, Request};
use minikv::proto::{self, kv_server::Kv};
use minikv::service::{Backend, Service};
use minikv::{client, map::Map, net::Listener};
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
    assert_eq!(map.scan(&range(".."), 0), []);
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
fn task_1_2_a_request_of_the_wrong_kind_is_invalid() {
    assert!(is_invalid(Map::default().write(&get("k"))));
    assert!(is_invalid(Map::default().read(&delete(id(1, 1), "k"))));
}

/// A backend that accepts exactly one request.
struct Expecting {
    request: Request,
    result: Result<Reply, Error>,
}

#[tonic::async_trait]
impl Backend for Expecting {
    async fn execute(&self, request: Request) -> Result<Reply, Error> {
        assert_eq!(request, self.request, "the request changed on its way");
        self.result.clone()
    }
}

fn service(request: Request, result: Result<Reply, Error>) -> Service {
    Service {
        backend: Box::new(Expecting { request, result }),
    }
}

#[tokio::test]
async fn task_1_3_the_service_passes_on_every_field() {
    let call = proto::GetRequest { key: "k".into() };
    let response = service(get("k"), value("v")).get(call.into_request()).await;
    assert_eq!(response.unwrap().get_ref().value(), "v");

    let call = proto::PutRequest {
        key: "k".into(),
        value: "v".into(),
        client: 7,
        sequence: 8,
    };
    let response = service(put(id(7, 8), "k", "v"), value("old"))
        .put(call.into_request())
        .await;
    assert_eq!(response.unwrap().get_ref().previous(), "old");

    let call = proto::DeleteRequest {
        key: "k".into(),
        client: 7,
        sequence: 9,
    };
    let response = service(delete(id(7, 9), "k"), value("v"))
        .delete(call.into_request())
        .await;
    assert_eq!(response.unwrap().get_ref().previous(), "v");

    let call = proto::ScanRequest {
        start: "a".into(),
        end: Some("z".into()),
        limit: 5,
    };
    let response = service(scan("a..z", 5), Ok(Reply::Pairs(pairs("k=v"))))
        .scan(call.into_request())
        .await;
    assert_eq!(response.unwrap().get_ref().pairs, pairs("k=v"));
}

async fn check_round_trip(request: Request, reply: Result<Reply, Error>) {
    for result in [reply, Err(Error::NotLeader), Err(Error::WrongGroup)] {
        let folder = tempfile::tempdir().unwrap();
        let listener = Listener::open(folder.path()).unwrap();
        let mut connection = listener.address.connect().unwrap();
        let backend = Expecting {
            request: request.clone(),
            result: result.clone(),
        };
        tokio::spawn(listener.serve(Box::new(backend)));
        assert_eq!(client::send(&mut connection, request.clone()).await, result);
    }
}

#[tokio::test]
async fn task_1_4_requests_replies_and_errors_cross_the_network() {
    check_round_trip(get("k"), NO_VALUE).await;
    check_round_trip(get("k"), value("")).await;
    check_round_trip(put(id(7, 8), "k", "v"), value("old")).await;
    check_round_trip(delete(id(7, 9), "k"), value("v")).await;
    check_round_trip(scan("a..z", 5), Ok(Reply::Pairs(pairs("k=v")))).await;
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
