//! Writes a raw key and runs a transaction: `cargo run --example quick_start [PD_ADDRESS]`.
#![allow(clippy::print_stdout)]

// ANCHOR: example
use std::time::Duration;
use yadkv_client::{Client, Options};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let pd = std::env::args().nth(1).unwrap_or("127.0.0.1:2379".into());
    let client = Client::connect([pd], Options::default()).await?;

    client.raw().put("greeting", "hello from Rust").await?;
    let greeting = client.raw().get("greeting").await?.unwrap_or_default();
    println!("{}", String::from_utf8_lossy(&greeting));

    // Both keys change or neither does. The closure runs again after a write conflict.
    let transactions = client.transactions();
    transactions
        .run(|transaction| async move {
            transaction.put("ada", "9")?;
            transaction.put("bob", "1")
        })
        .await?;

    // Let background commits finish, so that the process leaves no locks behind.
    transactions
        .wait_for_background(Duration::from_secs(5))
        .await?;
    Ok(())
}
// ANCHOR_END: example
