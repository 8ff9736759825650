//! Counts the transactional keys that are added under `user/`: `cargo run --example exactly_once [PD_ADDRESS]`.

use futures::TryStreamExt;
use std::error::Error;
use std::str::FromStr;
use std::time::Duration;
use tokio::time::Instant;
use yadkv_client::watch::{Cursor, Event, WatchError};
use yadkv_client::{Client, Options, Transaction, TransactionClient};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

#[tokio::main]
async fn main() -> Result<()> {
    let pd = std::env::args().nth(1).unwrap_or("127.0.0.1:2379".into());
    let client = Client::connect([pd], Options::default()).await?;
    while let Err(error) = count_users(&client.transactions()).await {
        if error
            .downcast_ref::<WatchError>()
            .is_some_and(|error| !error.is_transient())
        {
            return Err(error);
        }
        eprintln!("starting again from the saved cursor: {error}");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

// ANCHOR: example
async fn count_users(client: &TransactionClient) -> Result<()> {
    let mut saved: Option<Cursor> = load(&client.begin().await?, "stats/cursor").await?;
    let mut watch = client
        .watch_prefix("user/")
        .after(saved)
        .ordered()
        .with_previous()
        .await?;
    let mut added = 0;
    let mut deleted = 0;
    let mut save_by = Instant::now();
    while let Some(event) = watch.try_next().await? {
        match event {
            Event::Put { previous: None, .. } => added += 1,
            Event::Delete { .. } => deleted += 1,
            // An unchanged count is saved only now and then, so that the cursor does not get too old.
            Event::Checkpoint(cursor) if added + deleted > 0 || Instant::now() >= save_by => {
                // The result and the cursor change together or not at all.
                let output = client.begin().await?;
                if load(&output, "stats/cursor").await? != saved {
                    return Err("another process has moved the cursor".into());
                }
                let users: i64 = load(&output, "stats/users").await?.unwrap_or(0);
                output.put("stats/users", (users + added - deleted).to_string())?;
                output.put("stats/cursor", cursor.to_string())?;
                output.commit().await?;
                (saved, added, deleted) = (Some(cursor), 0, 0);
                save_by = Instant::now() + Duration::from_secs(60);
            }
            _ => {}
        }
    }
    Ok(())
}
// ANCHOR_END: example

async fn load<T: FromStr<Err: Error + 'static>>(
    transaction: &Transaction,
    key: &str,
) -> Result<Option<T>> {
    let value = transaction.get(key).await?;
    value
        .map(|value| Ok(str::from_utf8(&value)?.parse()?))
        .transpose()
}
