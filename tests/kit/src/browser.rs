//! Drives headless Chromium for tests and benchmarks of the web console. `make setup-ecosystem` installs
//! it.

use bytes::Bytes;
use fantoccini::{Client as Browser, ClientBuilder, Locator};
use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};
use tonic::codegen::http::Request;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A `chromedriver` process.
#[derive(Debug)]
pub struct Driver {
    child: Child,
    address: String,
}

impl Driver {
    /// Starts `chromedriver`, and panics if it is missing.
    pub fn start() -> Self {
        let found = crate::tools::command("chromedriver")
            .arg("--port=0")
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn();
        let mut child = found.expect("chromedriver starts");
        let output = BufReader::new(child.stdout.take().expect("the output is piped"));
        // "… was started successfully on port 12345."
        let mut ports = output.lines().map_while(Result::ok).filter_map(|line| {
            let (_, port) = line.rsplit_once("on port ")?;
            Some(port.trim_end_matches('.').to_owned())
        });
        let port = ports.find(|port| port.parse::<u16>().is_ok_and(|port| port > 0));
        let port = port.expect("chromedriver prints its port");
        // Keep draining the output, so that the pipe does not fill up.
        std::thread::spawn(move || ports.for_each(drop));
        let address = format!("127.0.0.1:{port}");
        Self { child, address }
    }

    /// Opens a new, isolated browser session.
    pub async fn browser(&self) -> Browser {
        self.browser_with(&[]).await
    }

    /// Opens a browser with additional command-line flags.
    pub async fn browser_with(&self, extra_flags: &[&str]) -> Browser {
        let mut flags = vec![
            "--headless=new",
            "--disable-gpu",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            "--no-first-run",
            "--window-size=1400,1300",
        ];
        flags.extend(extra_flags);
        // Chromium's sandbox does not work as root.
        if rustix::process::geteuid().is_root() {
            flags.push("--no-sandbox");
        }
        let wanted = json!({ "goog:chromeOptions": { "args": flags } });
        let mut builder = ClientBuilder::new(HttpConnector::new());
        builder.capabilities(wanted.as_object().cloned().unwrap_or_default());
        let url = format!("http://{}", self.address);
        builder.connect(&url).await.expect("a browser")
    }

    /// Sends a Chrome DevTools Protocol command, for features that WebDriver lacks.
    pub async fn command(&self, browser: &Browser, name: &str, parameters: Value) -> Value {
        let session = browser.session_id().await.ok().flatten();
        let session = session.expect("the browser runs");
        let url = format!("http://{}/session/{session}/goog/cdp/execute", self.address);
        let body = json!({ "cmd": name, "params": parameters }).to_string();
        let request = Request::post(url).body(Full::<Bytes>::from(body));
        let client = Client::builder(TokioExecutor::new()).build_http();
        let response = client.request(request.expect("a request"));
        let response = response.await.expect("the driver answers").into_body();
        let response = response
            .collect()
            .await
            .expect("a complete body")
            .to_bytes();
        let response: Value = serde_json::from_slice(&response).expect("a JSON response");
        response["value"].clone()
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Waits until the text of the element at a CSS selector satisfies a condition, and returns it.
pub async fn wait_for_text(
    browser: &Browser,
    selector: &str,
    condition: impl Fn(&str) -> bool,
) -> String {
    let started = Instant::now();
    loop {
        let found = browser.find(Locator::Css(selector)).await;
        let text = match found {
            Ok(element) => element.text().await.unwrap_or_default(),
            Err(_) => String::new(),
        };
        if condition(&text) {
            return text;
        }
        assert!(started.elapsed() < TIMEOUT, "{selector} contains {text:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
