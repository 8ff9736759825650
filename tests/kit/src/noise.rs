//! Clients that misbehave.
#![allow(clippy::unwrap_used, reason = "a failure ends the test")]

use crate::Cluster;
use crate::backup::Background;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use prost::Message;
use std::future::poll_fn;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::Request;
use tonic::transport::Endpoint;
use yadkv_client::Client;
use yadkv_proto::kvrpcpb::{ApiVersion, Context, RawScanRequest};

/// Scans the keys from `large` on in one response, and returns once that has begun. It answers pings, but reads
/// only when it is asked to.
pub async fn begin_scan(client: &Client) -> Result<Body, tonic::transport::Error> {
    let admin = client.admin();
    let start_key = Bytes::from_static(b"r\0\0\0large");
    let found = admin
        .region_by_key(yadkv_proto::codec::encode(&start_key))
        .await
        .unwrap()
        .unwrap();
    let (region, leader) = (found.region.unwrap(), found.leader.unwrap());
    let (store, _) = admin.store(leader.store_id).await.unwrap().unwrap();
    let context = Context {
        region_id: region.id,
        region_epoch: region.region_epoch,
        peer: Some(leader),
        api_version: ApiVersion::V2.into(),
        ..Context::default()
    };
    let scan = RawScanRequest {
        context: Some(context.into()),
        start_key,
        end_key: Bytes::from_static(b"r\0\0\0largf"),
        limit: 10_240,
        ..RawScanRequest::default()
    };
    let endpoint = Endpoint::from_shared(format!("http://{}", store.address)).unwrap();
    let mut channel = endpoint.connect().await?;
    let length = scan.encoded_len() as u32;
    let message = [&[0][..], &length.to_be_bytes(), &scan.encode_to_vec()].concat();
    let request = Request::post("/tikvpb.Tikv/RawScan").header("content-type", "application/grpc");
    let request = request
        .body(Body::new(Full::new(Bytes::from(message))))
        .unwrap();
    poll_fn(|context| channel.poll_ready(context)).await?;
    Ok(channel.call(request).await?.into_body())
}

/// Reads such a scan at a pace, until it ends or fails. It backs off after a refusal, as TiKV's clients do.
pub async fn read_scan(client: Client, bytes_per_second: f64) {
    let mut bytes = 0;
    if let Ok(mut body) = begin_scan(&client).await {
        let began = Instant::now();
        while let Some(Ok(frame)) = body.frame().await {
            bytes += frame.data_ref().map_or(0, Bytes::len);
            let due = began + Duration::from_secs_f64(bytes as f64 / bytes_per_second);
            if due > Instant::now() {
                tokio::time::sleep_until(due).await;
            }
        }
    }
    if bytes < 1 << 20 {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Opens `count` HTTP/2 connections to each PD member and store, which stay idle until the result is dropped.
pub fn idle_connections(cluster: &Cluster, count: usize) -> Background {
    const OPEN: &str = r#"
        trap '' PIPE; ulimit -n hard
        for address in "$@"; do for _ in $(seq $0); do
            exec {socket}<>"/dev/tcp/${address/://}"
            printf 'PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0' >&$socket 2>/dev/null
        done; done
        echo open; read"#;
    let mut command = Command::new("bash");
    command
        .args(["-c", OPEN, &count.to_string()])
        .args(&cluster.endpoints);
    command.args(cluster.stores.iter().map(|store| store.address()));
    let mut idle = Background(
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap(),
    );
    let mut line = String::new();
    BufReader::new(idle.0.stdout.take().unwrap())
        .read_line(&mut line)
        .unwrap();
    assert_eq!(line, "open\n");
    idle
}
