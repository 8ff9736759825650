//! Invalid input gets a clear error and loses no data: wrong directories, ports, keys and values,
//! and garbage on every port.

use bytes::Bytes;
use prost::Message;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;
use tonic::Request;
use tonic::transport::Endpoint;
use yadkv_client::{Client, Error, Options};
use yadkv_proto::metapb::Peer;
use yadkv_proto::yadkvpb::{Envelope, Frame, RaftMessage};
use yadkv_test_kit::codec::Verbatim;
use yadkv_test_kit::http::page;
use yadkv_test_kit::{Cluster, eventually, free_addresses};

/// Runs a command that must fail, and returns its standard error.
fn expect_failure(cluster: &Cluster, args: &[&str]) -> String {
    let output = cluster.yadkv(args);
    let error_text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success(), "{args:?} must fail: {error_text}");
    error_text
}

#[test]
fn busy_ports_and_foreign_directories_are_rejected() {
    let mut cluster = Cluster::start(&["bootstrap.borders=[]"]);
    let folder = |name: &str| cluster.folder.path().join(name).display().to_string();
    let (pd, new) = (cluster.pd(), folder("new"));
    let no_status = ["--set", "store.status_addr=\"\""];
    let in_use = &cluster.endpoints[0];
    for kind in ["store", "pd"] {
        let args = [kind, "--addr", in_use, "--data-dir", &new, "--pd", &pd];
        let error_text = expect_failure(&cluster, &args);
        assert!(
            error_text.contains(in_use) && error_text.contains("in use"),
            "{kind}: {error_text}"
        );
        let taken = folder(&format!("{kind}-0"));
        // A PD member must appear in its own member list.
        let free = free_addresses(1).remove(0);
        let members = format!("{pd},{free}");
        let pd = if kind == "pd" { &members } else { &pd };
        let args = [kind, "--addr", &free, "--data-dir", &taken, "--pd", pd];
        let more: &[&str] = if kind == "store" { &no_status } else { &[] };
        let error_text = expect_failure(&cluster, &[&args, more].concat());
        assert!(
            error_text.contains(&taken) && error_text.contains("another process"),
            "{kind}: {error_text}"
        );
    }
    cluster.run(&["raw", "--pd", &pd, "put", "kept", "1"]);
    let other = Cluster::start(&[]);
    let ours = folder("store-2");
    let address = cluster.stores[2].address().to_owned();
    cluster.stores[2].kill();
    let pd_of_other = other.pd();
    let args = [
        "store",
        "--addr",
        &address,
        "--data-dir",
        &ours,
        "--pd",
        &pd_of_other,
    ];
    let error_text = expect_failure(&cluster, &[&args[..], &no_status].concat());
    assert!(error_text.contains("cluster"), "{error_text}");
    cluster.stores[2].start();
    cluster.stores[0].kill();
    let pd = cluster.pd();
    assert_eq!(
        cluster.run(&["raw", "--pd", &pd, "get", "kept"]),
        "1\n",
        "nothing is lost"
    );
    let error_text = expect_failure(&cluster, &["ctl", "--pd", &pd, "store", "999"]);
    assert!(
        error_text.contains("999") && error_text.contains("not found"),
        "{error_text}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_values_and_ranges_out_of_bounds() {
    let cluster = Cluster::start(&[]);
    let client = Client::connect(cluster.endpoints.clone(), Options::default());
    let raw = client.await.unwrap().raw();
    let key_max = vec![b'k'; 8 << 10];
    let too_long = vec![b'k'; (8 << 10) + 1];
    raw.put(Vec::new(), "first").await.unwrap();
    assert_eq!(raw.get("").await.unwrap().as_deref(), Some(&b"first"[..]));
    assert!(raw.put(too_long.clone(), "v").await.is_err(), "a long key");
    assert!(raw.get(too_long.clone()).await.is_err(), "a long key");
    raw.scan_all(too_long, Vec::new(), Default::default())
        .await
        .unwrap();
    let large = vec![b'v'; 9 << 20];
    let error = raw.put("large", large.clone()).await.unwrap_err();
    assert!(matches!(error, Error::TooLarge { .. }), "{error}");
    let error = raw
        .put_with_ttl("ttl", "v", Duration::MAX)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("TTL"), "{error}");
    assert!(
        raw.delete_range("b", "a").await.is_err(),
        "a reversed range"
    );
    assert!(raw.scan_all("b", "a", Default::default()).await.is_err());
    assert!(raw.checksum("b", "a").await.is_err(), "a reversed range");
    raw.put(key_max.clone(), "v").await.unwrap();
    assert_eq!(raw.get(key_max).await.unwrap().as_deref(), Some(&b"v"[..]));
    assert_eq!(raw.get("large").await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_are_limited_and_the_sdk_asks_for_smaller_ones() {
    let cluster = Cluster::start(&["bootstrap.borders=[]", "store.memory=64MiB"]);
    // With the default of 2 s, a busy machine would be asked for the same 70 MiB several times.
    let options = Options {
        timeout: Duration::from_secs(120),
        attempt_timeout: Duration::from_secs(60),
        ..Options::default()
    };
    let client = Client::connect(cluster.endpoints.clone(), options);
    let raw = client.await.unwrap().raw();
    // The total slightly exceeds this store's response limit of 128 MiB.
    let keys: Vec<String> = (0..130)
        .map(|number| format!("large-{number:03}"))
        .collect();
    let value = Bytes::from(vec![b'v'; 1 << 20]);
    for keys in keys.chunks(10) {
        let pairs = keys.iter().map(|key| (key.clone(), value.clone()));
        raw.batch_put(pairs).await.unwrap();
    }
    // Clients paginate by count, so a response may exceed the memory budget that small responses
    // share.
    let found = raw.batch_get(keys[..70].to_vec()).await.unwrap();
    assert!(found.iter().all(|found| found.as_ref() == Some(&value)));
    // The store refuses this response, and the SDK asks for it in parts.
    let found = raw.batch_get(keys.clone()).await.unwrap();
    assert!(found.iter().all(|found| found.as_ref() == Some(&value)));
    let refused = cluster.metric("yadkv_store_request_errors_total{kind=\"too_large\"}");
    assert_eq!(refused, Some(1.0));
    let scan = raw.scan_all("large-", "large.", Default::default());
    let found = scan.await.unwrap();
    assert!(
        found.iter().map(|pair| &pair.key).eq(&keys),
        "all, in order"
    );
    assert!(found.iter().all(|pair| pair.value == value));
}

#[tokio::test(flavor = "multi_thread")]
async fn garbage_on_every_port_is_harmless() {
    let cluster = Cluster::start(&[]);
    let pd = cluster.pd();
    cluster.run(&["raw", "--pd", &pd, "put", "kept", "1"]);
    let stores = cluster
        .stores
        .iter()
        .map(|store| store.address().to_owned());
    let grpc: Vec<String> = cluster.endpoints.iter().cloned().chain(stores).collect();
    for address in grpc.iter().chain(&cluster.status) {
        for garbage in [
            &b"\0\xff\0\xff\0\xff"[..],
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\xff\xff\xff\xff\xff\xff\xff\xff\xff",
            b"GET /\xff\xff HTTP/1.1\r\n\r\n",
            b"YADKV\x01\0\0\0\x04\xff\xff\xff\xff",
            b"POST /pd/api/v1/regions HTTP/1.1\r\nContent-Length: 99999999999999999999\r\n\r\n",
        ] {
            send_bytes(address, garbage);
        }
    }
    for address in &grpc {
        for path in [
            "/tikvpb.Tikv/RawGet",
            "/tikvpb.Tikv/RawBatchPut",
            "/tikvpb.Tikv/BatchCommands",
            "/yadkvpb.Transport/Deliver",
            "/pdpb.PD/GetRegion",
            "/pdpb.PD/RegionHeartbeat",
        ] {
            call_with_garbage(address, path).await;
        }
    }
    let client = Client::connect(cluster.endpoints.clone(), Options::default());
    let id = client.await.unwrap().cluster_id();
    for (place, store) in cluster.stores.iter().enumerate() {
        send_as_unknown_store(store.address(), id, cluster.store_id(place));
    }
    let dropped = || {
        let metrics = page(&cluster.status[0], "/metrics").unwrap().1;
        metrics.contains("unknown region").then_some(())
    };
    eventually(
        "the unknown store's message is counted",
        Duration::from_secs(10),
        dropped,
    );
    for process in cluster.pds.iter().chain(&cluster.stores) {
        assert!(!process.log().contains("panicked"), "{}", process.log());
    }
    assert_eq!(cluster.run(&["raw", "--pd", &pd, "get", "kept"]), "1\n");
}

/// Writes bytes to a port and ignores the response.
fn send_bytes(address: &str, bytes: &[u8]) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream
        .set_read_timeout(Some(Duration::from_millis(200)))
        .unwrap();
    stream.write_all(bytes).unwrap();
    // A response, a closed connection and a timeout are all acceptable.
    let _ = stream.read(&mut [0; 1024]);
}

/// Sends gRPC messages that are invalid protobuf or declare absurd lengths.
async fn call_with_garbage(address: &str, path: &'static str) {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    let mut grpc = tonic::client::Grpc::new(endpoint.connect().await.unwrap());
    for garbage in [
        &b"\xff\xff\xff\xff\xff"[..],
        b"\x0a\xff\xff\xff\xff\x0f",
        b"\x12\x80\x80\x80\x80\x80\x80\x80\x80\x80\x02",
        b"\x07",
    ] {
        grpc.ready().await.unwrap();
        let request = Request::new(tokio_stream::iter([Bytes::copy_from_slice(garbage)]));
        let uri = tonic::codegen::http::uri::PathAndQuery::from_static(path);
        if let Ok(response) = grpc.streaming(request, uri, Verbatim).await {
            match response.into_inner().message().await {
                Ok(Some(_)) => panic!("{path} answers garbage"),
                Ok(None) => assert!(!path.starts_with("/tikvpb"), "{path} gives no reason"),
                Err(_) => {}
            }
        }
    }
}

/// Sends Raft messages from an unknown store for a region that does not exist.
fn send_as_unknown_store(address: &str, cluster: u64, store: u64) {
    let peer = |id, store_id| Peer {
        id,
        store_id,
        ..Peer::default()
    };
    let frame = |cluster_id, store_id| Frame {
        format: 1,
        cluster_id,
        envelopes: vec![Envelope {
            region_id: u64::MAX,
            from: Some(peer(666, 666)),
            to: Some(peer(667, store_id)),
            message: Some(RaftMessage {
                from: 666,
                to: 667,
                term: u64::MAX,
                ..RaftMessage::default()
            }),
            ..Envelope::default()
        }],
    };
    let (foreign, ours) = (frame(cluster ^ 1, store), frame(cluster, store));
    let misaddressed = frame(cluster, store + 1);
    let later = Frame {
        format: 2,
        ..ours.clone()
    };
    let framed = |frame: &Frame| {
        let bytes = frame.encode_to_vec();
        let length = u32::try_from(bytes.len()).unwrap().to_be_bytes();
        [&length[..], &bytes].concat()
    };
    let preamble = b"YADKV\x01";
    for (begin, sent, error_text) in [
        (preamble, framed(&foreign), "frame of cluster"),
        (preamble, framed(&misaddressed), "frame for store"),
        (preamble, framed(&later), "frame format 2 is not known"),
        (preamble, b"\0\0\0\x02\xff\xff".to_vec(), "invalid frame"),
        (preamble, b"\xff\xff\xff\xff".to_vec(), "frame size too big"),
        (b"YADKV\x02", framed(&ours), "upgrade the receiving store"),
        (b"Yellow", framed(&ours), "upgrade the receiving store"),
    ] {
        let received = send_as_peer(address, &[&begin[..], &sent].concat(), None);
        let received = String::from_utf8_lossy(&received);
        assert!(
            received.contains(error_text),
            "{received:?} without {error_text:?}"
        );
    }
    // A well-formed frame is accepted: the connection stays open and the following ping is
    // answered.
    let sent = [&preamble[..], &framed(&ours), &[0; 4]].concat();
    assert_eq!(send_as_peer(address, &sent, Some(4)), [0; 4]);
}

/// Sends bytes on the Raft transport, and reads the response to its end or up to the given length.
fn send_as_peer(address: &str, bytes: &[u8], answer_bytes: Option<u64>) -> Vec<u8> {
    let mut stream = TcpStream::connect(address).unwrap();
    let time_limit = Some(Duration::from_secs(10));
    stream.set_read_timeout(time_limit).unwrap();
    stream.write_all(bytes).unwrap();
    let mut received = Vec::new();
    let mut read = stream.take(answer_bytes.unwrap_or(u64::MAX));
    read.read_to_end(&mut received).unwrap();
    received
}
