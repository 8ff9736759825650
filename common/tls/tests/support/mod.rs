//! Test certificates, an echo server and its client.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use yadkv_tls::authority::{Authority, Pair, replace};
use yadkv_tls::{Connection, Protocol, Settings, Tls};

pub(crate) const DAY: Duration = Duration::from_secs(24 * 3600);
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct CertDir(pub(crate) TempDir);

impl CertDir {
    pub(crate) fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        replace(&self.file(name), text, 0o600).unwrap();
    }

    /// Writes one party's files and returns its settings.
    pub(crate) fn settings(&self, name: &str, ca: &str, pair: Option<&Pair>) -> Settings {
        let ca_file = format!("{name}-ca.pem");
        self.write(&ca_file, ca);
        let mut settings = Settings {
            ca: self.file(&ca_file),
            reload_interval: Settings::RELOAD_INTERVAL_MIN,
            ..Settings::default()
        };
        if let Some(pair) = pair {
            settings.cert = self.file(&format!("{name}.pem"));
            settings.key = self.file(&format!("{name}-key.pem"));
            pair.write(&settings.cert, &settings.key).unwrap();
        }
        settings
    }

    pub(crate) fn client(&self, name: &str, ca: &str, pair: Option<&Pair>) -> Tls {
        Tls::client(&self.settings(name, ca, pair)).unwrap()
    }
}

pub(crate) fn authority() -> Authority {
    Authority::new("the cluster's CA", DAY).unwrap()
}

/// Issues a certificate for loopback.
pub(crate) fn pair(authority: &Authority) -> Pair {
    authority
        .issue("node", &["127.0.0.1", "localhost"], DAY)
        .unwrap()
}

/// Serves until the test ends.
pub(crate) async fn serve(tls: &Tls) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut incoming = tls.incoming(listener, Protocol::Both);
    let address = incoming.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let (connection, _) = incoming.accept().await;
            tokio::spawn(echo(connection));
        }
    });
    address
}

async fn echo(mut connection: Connection) -> std::io::Result<()> {
    let mut bytes = [0; 4096];
    loop {
        let read = connection.read(&mut bytes).await?;
        if read == 0 {
            return Ok(());
        }
        connection.write_all(&bytes[..read]).await?;
        connection.flush().await?;
    }
}

/// Connects and checks one echo.
pub(crate) async fn talk(tls: &Tls, address: impl ToString) -> Result<(), String> {
    let connected = tls.http_connector().dial(&address.to_string()).await;
    let mut connection = connected.map_err(|error| error.to_string())?;
    let message = vec![7; 100_000];
    let (mut reader, mut writer) = tokio::io::split(&mut connection);
    let saying = async {
        // The reader reports any failure.
        let _ = writer.write_all(&message).await;
        let _ = writer.flush().await;
    };
    let mut heard = vec![0; message.len()];
    let ((), read) = tokio::join!(saying, reader.read_exact(&mut heard));
    read.map_err(|error| error.to_string())?;
    assert_eq!(message, heard);
    Ok(())
}

/// Repeats the echo until its result satisfies `wanted`.
pub(crate) async fn until(
    tls: &Tls,
    address: SocketAddr,
    wanted: impl Fn(&Result<(), String>) -> bool,
) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let result = talk(tls, address).await;
        if wanted(&result) {
            return;
        }
        assert!(Instant::now() < deadline, "still {result:?}");
    }
}
