//! A minimal blocking HTTP client for the servers' endpoints.

use std::io::{Read, Result, Write};
use std::net::TcpStream;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Sends a GET request and returns the status code and body.
pub fn page(address: &str, path: &str) -> Result<(u16, String)> {
    send(address, &format!("GET {path}"), "")
}

/// Sends a request such as `POST /path` with a JSON body, and returns the status code and body.
pub fn send(address: &str, request: &str, body: &str) -> Result<(u16, String)> {
    send_with(address, request, "", body)
}

/// Does the same with more headers, each of which ends with CRLF.
pub fn send_with(address: &str, request: &str, headers: &str, body: &str) -> Result<(u16, String)> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    // HTTP/1.0 rules out a chunked response.
    let content = match body.len() {
        0 => String::new(),
        bytes => format!("Content-Type: application/json\r\nContent-Length: {bytes}\r\n"),
    };
    let request = format!(
        "{request} HTTP/1.0\r\nHost: {address}\r\nConnection: close\r\n{headers}{content}\r\n{body}"
    );
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    parse(&response)
}

/// Returns the status code and the body of a response.
pub(crate) fn parse(response: &str) -> Result<(u16, String)> {
    let code = response
        .split(' ')
        .nth(1)
        .and_then(|code| code.parse().ok());
    let parts = code.zip(response.split_once("\r\n\r\n"));
    let (code, (_, body)) = parts.ok_or_else(|| std::io::Error::other(response))?;
    Ok((code, body.to_owned()))
}
