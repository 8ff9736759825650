//! Sends every gRPC method and every HTTP route as every role, and compares the result with `matrix.txt`.
//!
//! The methods come from the `.proto` files and the routes from the servers' sources, so a new one fails this
//! test until its row has been reviewed. `UPDATE_GOLDENFILES=1` rewrites the file. No request has an effect,
//! because none names the cluster, a region or a valid argument.

use bytes::Bytes;
use futures::future::join_all;
use prost::Message;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use tokio::io::AsyncReadExt;
use tonic::transport::Channel;
use tonic::{Code, Request};
use yadkv_proto::access::REFUSED;
use yadkv_proto::backuppb::{Job, JobSpec, Row, Space};
use yadkv_proto::kvrpcpb::{self as kv, ApiVersion, Context, KvPair};
use yadkv_proto::tikvpb::{BatchCommandsRequest, batch_commands_request as batch};
use yadkv_proto::yadkvpb::{DataKind, Fence, FenceRequest, IngestRequest, SaveJobRequest};
use yadkv_proto::{pdpb, watchpb};
use yadkv_test_kit::access::{Secured, http};
use yadkv_test_kit::certificates::NODE;
use yadkv_test_kit::codec::Verbatim;
use yadkv_test_kit::repository;

const HEADER: &str = "\
# The principals that may send each request. The requests concern keyspace DEFAULT or the V1 key space, in which
# reader and writer have their role. The neighbour may write another keyspace, and the stranger has no grant.
";
/// The first has a revoked certificate, although its principal is an admin.
const PRINCIPALS: [&str; 9] = [
    "revoked",
    "stranger",
    "neighbour",
    "reader",
    "writer",
    "barrier",
    "operator",
    "admin",
    NODE,
];
const STORE_SERVICES: [&str; 5] = [
    "tikvpb.",
    "feedpb.",
    "watchpb.",
    "yadkvpb.Operations",
    "yadkvpb.Transport",
];
const ROUTE_SOURCES: [&str; 6] = [
    "common/access/server/src",
    "cli/src/server",
    "common/process/src",
    "common/settings/src/http.rs",
    "placement-driver/server/src",
    "storage-node/server/src",
];

/// Returns the text of a file, or of all files below a folder.
fn texts(path: &Path) -> Vec<String> {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flat_map(|entry| texts(&entry.unwrap().path()))
            .collect(),
        Err(_) => vec![fs::read_to_string(path).unwrap()],
    }
}

fn grpc_paths() -> BTreeSet<String> {
    let mut paths = BTreeSet::from(["/grpc.health.v1.Health/Check".to_owned()]);
    for text in texts(&repository("proto/proto")) {
        let (mut package, mut service) = ("", "");
        for line in text.lines() {
            match Vec::from_iter(line.trim().split([' ', ';', '(']))[..] {
                ["package", name, ..] => package = name,
                ["service", name, ..] => service = name,
                ["rpc", method, ..] => drop(paths.insert(format!("/{package}.{service}/{method}"))),
                _ => {}
            }
        }
    }
    paths
}

fn http_paths() -> BTreeSet<String> {
    let mut paths = BTreeSet::new();
    for text in ROUTE_SOURCES
        .iter()
        .flat_map(|source| texts(&repository(source)))
    {
        let calls = text
            .split("#[cfg(test)]")
            .next()
            .unwrap()
            .split(".route(")
            .skip(1);
        paths.extend(calls.filter_map(|call| {
            Some(
                call.trim_start()
                    .strip_prefix('"')?
                    .split('"')
                    .next()?
                    .to_owned(),
            )
        }));
    }
    paths
}

/// Returns a message with a key wherever an empty one would have none.
fn message(method: &str) -> Vec<u8> {
    let (keys, ranges) = (vec![Bytes::from("key")], vec![kv::KeyRange::default()]);
    let keyspace = Space {
        keyspace: Some(0),
        txn: false,
    }
    .routing_range();
    let split_keys = vec![keyspace.start.clone()];
    macro_rules! with {
        ($kind:path, $($field:ident: $value:expr),*) => {{
            let mut message = <$kind>::default();
            $(message.$field = $value;)*
            message
        }};
    }
    match method {
        "RawBatchGet" | "RawBatchDelete" => {
            with!(kv::RawBatchGetRequest, keys: keys).encode_to_vec()
        }
        "RawBatchPut" => {
            with!(kv::RawBatchPutRequest, pairs: vec![KvPair::default()]).encode_to_vec()
        }
        "RawBatchScan" => with!(kv::RawBatchScanRequest, ranges: ranges).encode_to_vec(),
        "RawChecksum" => with!(kv::RawChecksumRequest, ranges: ranges).encode_to_vec(),
        "KvBatchGet" => with!(kv::BatchGetRequest, keys: keys).encode_to_vec(),
        "KvCommit" => with!(kv::CommitRequest, keys: keys).encode_to_vec(),
        "KvBatchRollback" => with!(kv::BatchRollbackRequest, keys: keys).encode_to_vec(),
        "KvCheckSecondaryLocks" => {
            with!(kv::CheckSecondaryLocksRequest, keys: keys).encode_to_vec()
        }
        "KvResolveLock" => with!(kv::ResolveLockRequest, keys: keys).encode_to_vec(),
        "KVPessimisticRollback" => {
            with!(kv::PessimisticRollbackRequest, keys: keys).encode_to_vec()
        }
        "UnsafeDestroyRange" => {
            with!(kv::UnsafeDestroyRangeRequest, start_key: "b".into(), end_key: "a".into())
                .encode_to_vec()
        }
        "Ingest" => with!(IngestRequest, rows: vec![Row::default()]).encode_to_vec(),
        "Watch" => with!(watchpb::WatchRequest, cursor: "invalid".into()).encode_to_vec(),
        "SplitRegions" | "SplitAndScatterRegions" => {
            with!(pdpb::SplitRegionsRequest, split_keys: split_keys).encode_to_vec()
        }
        "SplitRegion" => {
            let context = with!(Context, api_version: ApiVersion::V2.into());
            with!(kv::SplitRegionRequest, context: Some(context.into()), split_keys: vec!["r\0\0\0key".into()]).encode_to_vec()
        }
        "Fence" => {
            let fence = with!(Fence, kind: DataKind::RawV2Data.into(), start: keyspace.start, end: keyspace.end);
            with!(FenceRequest, fence: Some(fence)).encode_to_vec()
        }
        "SaveJob" => {
            with!(SaveJobRequest, job: Some(with!(Job, spec: Some(with!(JobSpec, local: true)))))
                .encode_to_vec()
        }
        "BatchCommands" => {
            let put =
                with!(batch::Request, cmd: Some(batch::request::Cmd::RawPut(Default::default())));
            with!(BatchCommandsRequest, requests: vec![put], request_ids: vec![1]).encode_to_vec()
        }
        _ => Vec::new(),
    }
}

async fn send(channel: Channel, path: &str) -> Result<Option<Bytes>, tonic::Status> {
    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await.unwrap();
    let body = Bytes::from(message(path.rsplit('/').next().unwrap()));
    let request = Request::new(futures::stream::iter([body]));
    let responses = client
        .streaming(request, path.parse().unwrap(), Verbatim)
        .await?;
    responses.into_inner().message().await
}

/// Returns whether a call is allowed, or `None` if the server does not implement it.
async fn call(servers: &[Channel], path: &str) -> Option<bool> {
    for server in servers.iter().cycle().take(300) {
        return match send(server.clone(), path).await {
            Ok(response) => {
                Some(!String::from_utf8_lossy(&response.unwrap_or_default()).contains(REFUSED))
            }
            Err(status) if status.code() == Code::Unimplemented => None,
            // A follower may end a stream before it has read a request, which says nothing about the caller.
            Err(status) if status.message().starts_with("not leader") => {
                tokio::time::sleep(std::time::Duration::from_millis(50)).await;
                continue;
            }
            Err(status) => Some(!status.message().contains(REFUSED)),
        };
    }
    panic!("no PD member serves {path}");
}

fn row(request: &str, allowed: &[Option<bool>]) -> String {
    // A method that refuses the stranger exists, and may answer `UNIMPLEMENTED` to an invalid message.
    let exists = allowed[1].is_some();
    let names = PRINCIPALS
        .iter()
        .zip(allowed)
        .filter(|(_, allowed)| allowed.unwrap_or(exists));
    let names = Vec::from_iter(names.map(|(name, _)| name.trim_start_matches("test-"))).join(" ");
    format!(
        "{request:<60} {}\n",
        if names.is_empty() {
            "(not implemented)"
        } else {
            &names
        }
    )
}

async fn grpc_rows(cluster: &Secured) -> String {
    let channels = |addresses: &[String]| {
        PRINCIPALS.map(|principal| {
            Vec::from_iter(
                addresses
                    .iter()
                    .map(|address| cluster.channel(principal, address)),
            )
        })
    };
    let (pd, store, mut rows) = (
        channels(&cluster.endpoints),
        channels(&[cluster.stores[0].address().to_owned()]),
        String::new(),
    );
    for path in grpc_paths() {
        let is_of_store = STORE_SERVICES
            .iter()
            .any(|service| path[1..].starts_with(service))
            && !path.ends_with("Deliver");
        let channels = if is_of_store { &store } else { &pd };
        rows += &row(
            &path,
            &join_all(channels.iter().map(|servers| call(servers, &path))).await,
        );
    }
    rows
}

async fn http_rows(cluster: &Secured) -> String {
    let (clients, mut rows) = (
        PRINCIPALS.map(|principal| cluster.tls(Some(principal))),
        String::new(),
    );
    for (path, method) in http_paths()
        .iter()
        .flat_map(|path| [(path, "GET"), (path, "POST")])
    {
        let parts = path
            .split('/')
            .map(|part| if part.starts_with('{') { "0" } else { part });
        let request = format!(
            "{method} {}?seconds=invalid",
            Vec::from_iter(parts).join("/")
        );
        let ask = async |address: &str| {
            let responses =
                join_all(clients.iter().map(|tls| http(tls, address, &request, ""))).await;
            Vec::from_iter(
                responses
                    .iter()
                    .map(|(code, body)| Some(*code != 403 || !body.contains(REFUSED))),
            )
        };
        let allowed = ask(&cluster.endpoints[0]).await;
        if !path.starts_with("/pd/") && !path.starts_with("/handbook/") {
            assert_eq!(
                ask(&cluster.status[0]).await,
                allowed,
                "a store differs from PD in {request}"
            );
        }
        rows += &row(&format!("{method} {path}"), &allowed);
    }
    rows
}

#[tokio::test(flavor = "multi_thread")]
async fn every_call_and_route_has_the_roles_of_the_matrix() {
    let grants = [
        "keyspace create other",
        "access grant neighbour write --keyspace other",
        "access grant reader read",
        "access grant reader read --keyspace DEFAULT",
        "access grant writer write",
        "access grant writer write --keyspace DEFAULT",
        "access grant barrier barrier",
        "access grant operator operator",
        "access grant admin admin",
        "access grant revoked admin",
    ];
    let cluster = Secured::start(&[], &grants);
    cluster.admin(&format!(
        "access revoke-certificate {}",
        cluster.paths("revoked")[1]
    ));
    let found = format!(
        "{HEADER}{}{}",
        grpc_rows(&cluster).await,
        http_rows(&cluster).await
    );
    let file = repository("tests/cluster/tests/access/matrix.txt");
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        fs::write(&file, &found).unwrap();
    }
    let expected = fs::read_to_string(file).unwrap();
    let (found, expected) = (
        BTreeSet::from_iter(found.lines()),
        BTreeSet::from_iter(expected.lines()),
    );
    assert!(
        found == expected,
        "{:#?}",
        Vec::from_iter(found.symmetric_difference(&expected))
    );

    // Neither Raft nor the header of a forwarded request is open to an admin, in any mode.
    cluster.admin("access mode off");
    let mut raft = cluster
        .tls(Some("admin"))
        .peers()
        .dial(cluster.stores[0].address())
        .await
        .unwrap();
    let mut reason = Vec::new();
    raft.read_to_end(&mut reason).await.unwrap();
    assert!(
        String::from_utf8_lossy(&reason).contains("tls.node_names"),
        "{reason:?}"
    );
    assert_eq!(
        call(
            &[cluster.channel("admin", &cluster.endpoints[0])],
            "/pdpb.PD/PutStore"
        )
        .await,
        Some(false)
    );
    let stranger = cluster.tls(Some("stranger"));
    let (code, _) = http(
        &stranger,
        &cluster.endpoints[0],
        "GET /pd/api/v1/access",
        "yadkv-principal: node::\r\n",
    )
    .await;
    assert_eq!(code, 403);
    cluster.assert_no_crashes();
}
