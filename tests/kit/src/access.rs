//! A cluster that enforces access control, and its clients with their own certificates.

use crate::certificates::{Certificates, NODE};
use crate::{Cluster, Setup, outcome};
use serde_json::Value;
use std::ops::{Deref, DerefMut};
use std::time::Duration;
use std::{fs, io};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::transport::Channel;
use yadkv_client::{Api, Client, Options, TlsFiles};
use yadkv_tls::Tls;

/// The harness's own commands have a node's certificate.
pub struct Secured(Cluster);

impl Deref for Secured {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.0
    }
}

impl DerefMut for Secured {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.0
    }
}

impl Secured {
    /// Starts a cluster, runs these `ctl` commands, and enforces the result.
    pub fn start(settings: &[&str], commands: &[&str]) -> Self {
        let cluster = Self::without_policy(settings);
        cluster.enforce(commands);
        cluster
    }

    /// Starts a cluster that tells nodes from clients, and has no policy yet.
    pub fn without_policy(settings: &[&str]) -> Self {
        let names = format!("tls.node_names=[{NODE:?}]");
        let settings = &[settings, &[&names]].concat();
        Self(Cluster::start_with(Setup {
            settings,
            tls: true,
            ..Setup::default()
        }))
    }

    /// Runs these `ctl` commands, and enforces the result.
    pub fn enforce(&self, commands: &[&str]) {
        for command in commands.iter().chain(&["access mode enforce"]) {
            self.admin(command);
        }
    }

    /// Runs a `ctl` command as a node.
    pub fn admin(&self, command: &str) -> Vec<Value> {
        self.ctl(&Vec::from_iter(command.split(' ')))
    }

    /// Returns the entries of every server's audit log.
    pub fn audit_lines(&self) -> Vec<Value> {
        let servers = self.pds.iter().chain(&self.stores);
        let files = servers.map(|server| server.data().join("audit.log"));
        // A server creates the file with its first entry.
        let text = String::from_iter(files.filter_map(|file| fs::read_to_string(file).ok()));
        let parse = |line| serde_json::from_str(line).expect("a line of JSON");
        text.lines().map(parse).collect()
    }

    /// Panics if a server's log, its audit log or the access log contains `secret`.
    pub fn assert_never_logged(&self, secret: &str) {
        for server in self.pds.iter().chain(&self.stores) {
            assert!(!server.log().contains(secret), "{}", server.name());
        }
        for entry in self.audit_lines() {
            assert!(!entry.to_string().contains(secret), "{entry}");
        }
        let changes = self.run_as(NODE, "ctl access log").expect("the access log");
        assert!(!changes.contains(secret), "{changes}");
    }

    pub fn files(&self, principal: &str) -> TlsFiles {
        self.certificates.as_ref().expect("TLS is on").of(principal)
    }

    /// Returns the paths of the CA, and of a principal's certificate and key.
    pub fn paths(&self, principal: &str) -> [String; 3] {
        let files = self.files(principal);
        let (cert, key) = files.identity.unwrap_or_default();
        [files.ca, cert, key].map(|path| path.display().to_string())
    }

    /// Runs a command as a principal, and returns its output or its error message.
    pub fn run_as(&self, principal: &str, command: &str) -> Result<String, String> {
        let (pd, flags) = (self.pd(), Certificates::flags(&self.files(principal)));
        let mut words = Vec::from_iter(command.split(' '));
        words.splice(
            1..1,
            ["--pd", &pd]
                .into_iter()
                .chain(flags.iter().map(String::as_str)),
        );
        outcome(&self.yadkv(&words))
    }

    pub async fn connect(&self, principal: &str, keyspace: &str) -> Client {
        let options = Options {
            api: Api::V2 {
                keyspace: keyspace.into(),
            },
            tls: Some(self.files(principal)),
            ..Options::default()
        };
        Client::connect(&self.endpoints, options)
            .await
            .expect("a connection")
    }

    /// Returns the TLS configuration of a principal, or of a client without a certificate.
    pub fn tls(&self, principal: Option<&str>) -> Tls {
        self.certificates
            .as_ref()
            .expect("TLS is on")
            .tls(principal)
    }

    pub fn channel(&self, principal: &str, address: &str) -> Channel {
        let tls = self.tls(Some(principal));
        tls.endpoint(address)
            .expect("an address")
            .connect_with_connector_lazy(tls.connector())
    }
}

/// Sends an HTTP request without a body, and returns the status code and the body. `request` is the method and
/// the path, and each of `headers` ends with CRLF.
pub async fn http(tls: &Tls, address: &str, request: &str, headers: &str) -> (u16, String) {
    try_http(tls, address, request, headers)
        .await
        .expect("a response")
}

/// Sends a GET request from a thread of its own, so that the caller may be inside a runtime.
pub(crate) fn blocking_get(tls: &Tls, address: &str, path: &str) -> io::Result<(u16, String)> {
    let get = || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let request = format!("GET {path}");
        runtime.block_on(async {
            tokio::time::timeout(
                Duration::from_secs(10),
                try_http(tls, address, &request, ""),
            )
            .await?
        })
    };
    std::thread::scope(|scope| scope.spawn(get).join().expect("the request does not panic"))
}

async fn try_http(
    tls: &Tls,
    address: &str,
    request: &str,
    headers: &str,
) -> io::Result<(u16, String)> {
    let mut stream = tls
        .http_connector()
        .dial(address)
        .await
        .map_err(io::Error::other)?;
    let request =
        format!("{request} HTTP/1.0\r\nHost: server\r\nContent-Length: 0\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut response = Vec::new();
    // A server may close the connection without ending TLS, after the whole response.
    let _ = stream.read_to_end(&mut response).await;
    crate::http::parse(&String::from_utf8_lossy(&response))
}
