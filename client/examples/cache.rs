//! Keeps a copy of the raw keys under `config/`: `cargo run --example cache [PD_ADDRESS]`.
#![allow(clippy::print_stdout)]

use bytes::Bytes;
use futures::StreamExt;
use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;
use yadkv_client::watch::Event;
use yadkv_client::{Client, Options};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let pd = std::env::args().nth(1).unwrap_or("127.0.0.1:2379".into());
    let client = Client::connect([pd], Options::default()).await?;

    // ANCHOR: example
    struct Entry {
        value: Bytes,
        expires_ms: Option<u64>,
    }
    let mut cache = BTreeMap::new();
    let mut watch = client.raw().watch_prefix("config/").with_snapshot().await?;
    while let Some(event) = watch.next().await {
        match event {
            Ok(Event::Put {
                key,
                value,
                expires_ms,
                ..
            }) => {
                // An event's bytes are part of a whole response, which the cache should not keep alive.
                let value = Bytes::copy_from_slice(&value);
                cache.insert(key, Entry { value, expires_ms });
            }
            Ok(Event::Delete { key, .. }) => {
                cache.remove(&key);
            }
            Ok(Event::DeleteRange { range, .. } | Event::Reset(range)) => {
                cache.retain(|key, _| !range.contains(key));
            }
            Ok(Event::Checkpoint(_)) => {
                // Expiring is not an event, so the cache checks the time itself.
                let now_ms = UNIX_EPOCH.elapsed()?.as_millis() as u64;
                cache.retain(|_, entry| entry.expires_ms.is_none_or(|expiry| now_ms < expiry));
                let pairs = cache.iter().map(|(key, entry)| {
                    format!("{}={}", key.escape_ascii(), entry.value.escape_ascii())
                });
                println!("{}", Vec::from_iter(pairs).join(" "));
            }
            Err(error) if error.is_transient() => eprintln!("the cache is getting stale: {error}"),
            Err(error) => return Err(error.into()),
        }
    }
    // ANCHOR_END: example
    Ok(())
}
