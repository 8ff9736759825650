//! Keeps a copy of the raw keys under `config/`: `cargo run --example cache [PD_ADDRESS]`.
#![allow(clippy::print_stdout)]

use futures::StreamExt;
use std::collections::BTreeMap;
use yadkv_client::watch::Event;
use yadkv_client::{Client, Options};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let pd = std::env::args().nth(1).unwrap_or("127.0.0.1:2379".into());
    let client = Client::connect([pd], Options::default()).await?;

    // ANCHOR: example
    let mut cache = BTreeMap::new();
    let mut watch = client.raw().watch_prefix("config/").with_snapshot().await?;
    while let Some(event) = watch.next().await {
        match event {
            Ok(Event::Put { key, value, .. }) => {
                cache.insert(key, value);
            }
            Ok(Event::Delete { key, .. }) => {
                cache.remove(&key);
            }
            Ok(Event::DeleteRange { range, .. } | Event::Reset(range)) => {
                cache.retain(|key, _| !range.contains(key));
            }
            Ok(Event::Checkpoint(_)) => {
                let pairs = cache
                    .iter()
                    .map(|(key, value)| format!("{}={}", key.escape_ascii(), value.escape_ascii()));
                println!("{}", Vec::from_iter(pairs).join(" "));
            }
            Err(error) if error.is_transient() => eprintln!("the cache is getting stale: {error}"),
            Err(error) => return Err(error.into()),
        }
    }
    // ANCHOR_END: example
    Ok(())
}
