//! In-process PD servers on ephemeral ports.
#![allow(unreachable_pub)]

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::transport::Channel;
use yadkv_placement_driver::{Config, NodeError, run};
use yadkv_proto::metapb::Store;
use yadkv_proto::pdpb::pd_client::PdClient;
use yadkv_proto::pdpb::*;
use yadkv_proto::release;

pub const TIMEOUT: Duration = Duration::from_secs(20);

pub struct Server {
    pub address: SocketAddr,
    pub config: Config,
    stop: CancellationToken,
    task: Option<JoinHandle<Result<(), NodeError>>>,
}

impl Server {
    pub fn start(config: Config, listener: TcpListener) -> Self {
        let address = listener.local_addr().unwrap();
        let stop = CancellationToken::new();
        let task = tokio::spawn(run(
            config.clone(),
            listener,
            axum::Router::new(),
            (CancellationToken::new(), stop.clone()),
        ));
        Self {
            address,
            config,
            stop,
            task: Some(task),
        }
    }

    /// Stops the server and returns the result of `run`.
    pub async fn stop(&mut self) -> Result<(), NodeError> {
        self.stop.cancel();
        self.task.take().unwrap().await.unwrap()
    }

    /// Waits for the server to stop on its own.
    pub async fn wait_for_exit(mut self) -> Result<(), NodeError> {
        let task = self.task.take().unwrap();
        tokio::time::timeout(TIMEOUT, task)
            .await
            .expect("it stops in time")
            .unwrap()
    }

    /// Restarts the server with the same port and directory.
    pub async fn restart(&mut self) {
        let listener = bind(self.address).await;
        *self = Self::start(self.config.clone(), listener);
    }

    pub fn is_stopped(&self) -> bool {
        self.task.is_none()
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub async fn pd(&self) -> PdClient<Channel> {
        connect(&self.url()).await
    }
}

pub async fn bind(address: SocketAddr) -> TcpListener {
    let start = Instant::now();
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => return listener,
            Err(error) => assert!(start.elapsed() < TIMEOUT, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

pub async fn connect(url: &str) -> PdClient<Channel> {
    let start = Instant::now();
    loop {
        match PdClient::connect(url.to_owned()).await {
            Ok(client) => return client,
            Err(error) => assert!(start.elapsed() < TIMEOUT, "{url}: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Polls until the callback returns a value.
pub async fn until<T, F: Future<Output = Option<T>>>(what: &str, mut ask: impl FnMut() -> F) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = ask().await {
            return found;
        }
        assert!(start.elapsed() < TIMEOUT, "timed out waiting for: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub struct Cluster {
    pub servers: Vec<Server>,
    pub directory: TempDir,
}

impl Cluster {
    pub async fn start(members: usize, change: impl Fn(&mut Config)) -> Self {
        let directory = TempDir::new().unwrap();
        let mut listeners = Vec::new();
        for _ in 0..members {
            listeners.push(bind(SocketAddr::from(([127, 0, 0, 1], 0))).await);
        }
        let addresses: Vec<_> = listeners
            .iter()
            .map(|listener| listener.local_addr().unwrap().to_string())
            .collect();
        let mut servers = Vec::new();
        for (listener, address) in listeners.into_iter().zip(&addresses) {
            let mut config = config(address, &addresses, directory.path());
            change(&mut config);
            servers.push(Server::start(config, listener));
        }
        Self { servers, directory }
    }

    /// Waits for a leader, and returns the cluster id and the index of its server.
    pub async fn leader(&self) -> (u64, usize) {
        until("a leader", || async {
            let server = self.servers.iter().find(|server| !server.is_stopped())?;
            let response = server
                .pd()
                .await
                .get_members(GetMembersRequest::default())
                .await
                .ok()?
                .into_inner();
            let urls = response.leader?.client_urls;
            let at = self
                .servers
                .iter()
                .position(|server| urls[0] == server.url())?;
            let id = response.header?.cluster_id;
            (!self.servers[at].is_stopped()).then_some((id, at))
        })
        .await
    }

    /// Registers stores and returns their ids.
    pub async fn join(
        &self,
        pd: &mut PdClient<Channel>,
        cluster_id: u64,
        count: usize,
    ) -> Vec<u64> {
        let mut ids = Vec::new();
        for at in 0..count {
            let request = AllocIdRequest {
                header: header(cluster_id),
                count: 1,
            };
            let id = pd.alloc_id(request).await.unwrap().into_inner().id;
            put_store(pd, cluster_id, id, &format!("127.0.0.1:{}", 20160 + at))
                .await
                .unwrap();
            ids.push(id);
        }
        ids
    }
}

pub fn config(address: &str, members: &[String], directory: &Path) -> Config {
    let mut config = Config::default();
    config.pd.addr = address.into();
    config.pd.members = members.to_vec();
    config.pd.data_dir = directory.join(address.replace(':', "-"));
    config
}

pub fn header(cluster_id: u64) -> Option<RequestHeader> {
    Some(RequestHeader {
        cluster_id,
        ..RequestHeader::default()
    })
}

/// Returns the header of a store's requests, which confirm PD.
pub fn store_header(cluster_id: u64, store: u64) -> Option<RequestHeader> {
    Some(RequestHeader {
        cluster_id,
        sender_id: store,
        evidence: Some(Box::default()),
        ..RequestHeader::default()
    })
}

pub async fn put_store(
    pd: &mut PdClient<Channel>,
    cluster_id: u64,
    id: u64,
    address: &str,
) -> Result<PutStoreResponse, Status> {
    let store = Store {
        id,
        address: address.into(),
        ..Store::default()
    };
    let request = PutStoreRequest {
        header: store_header(cluster_id, id),
        store: Some(release::tell(release::OLDEST, store)),
    };
    pd.put_store(request).await.map(tonic::Response::into_inner)
}

/// Sends a plain HTTP/1.1 GET, and returns the status and body.
pub async fn http(address: SocketAddr, path: &str) -> (u16, String) {
    http_with(address, "GET", path, b"").await
}

pub async fn http_with(
    address: SocketAddr,
    method: &str,
    path: &str,
    body: &[u8],
) -> (u16, String) {
    http_as(address, (method, path), "", body).await
}

/// Sends a request with the additional header lines in `more`.
pub async fn http_as(
    address: SocketAddr,
    (method, path): (&str, &str),
    more: &str,
    body: &[u8],
) -> (u16, String) {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
    let length = body.len();
    let head = format!(
        "{method} {path} HTTP/1.1\r\nHost: pd\r\nContent-Length: {length}\r\nConnection: close\r\n{more}\r\n"
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    // A server that rejects the body may close the connection early.
    let _ = stream.write_all(body).await;
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    let code = response.split(' ').nth(1).unwrap().parse().unwrap();
    let body = response.split_once("\r\n\r\n").unwrap().1.to_owned();
    (code, body)
}
