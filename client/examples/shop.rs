//! A small shop with logins, orders and a queue of shipments: `cargo run --example shop [PD_ADDRESS]`.
//!
//! Its unit tests need no server: `cargo test --package yadkv-test-cluster --test shop_example`.

use serde::{Deserialize, Serialize};
use std::time::Duration;
use yadkv_client::{
    Bytes, Client, Lease, Options, PageRequest, PageToken, Subspace, TransactionClient,
    TransactionError,
};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

// ANCHOR: error
#[derive(Debug, thiserror::Error)]
enum ShopError {
    #[error("too many logins: wait a minute")]
    TooManyLogins,
    #[error("the login has expired")]
    NotLoggedIn,
    #[error("the item is sold out")]
    SoldOut,
    #[error(transparent)]
    Transaction(#[from] TransactionError),
    #[error(transparent)]
    Client(#[from] yadkv_client::Error),
}
// ANCHOR_END: error

type Result<T> = std::result::Result<T, ShopError>;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Receipt {
    order: u64,
}

struct Shop {
    client: Client,
    db: TransactionClient,
    /// Has the item of each `(customer, order)`.
    orders: Subspace,
    /// Has the item of each order that waits for its shipment.
    shipments: Subspace,
}

fn text(value: &Bytes) -> String {
    String::from_utf8_lossy(value).into_owned()
}

impl Shop {
    fn new(client: Client) -> Self {
        Self {
            db: client.transactions(),
            client,
            orders: Subspace::new("orders"),
            shipments: Subspace::new("shipments"),
        }
    }

    async fn restock(&self, item: &str, count: i64) -> Result<()> {
        Ok(self
            .db
            .run(async |transaction| transaction.add(format!("stock/{item}"), count))
            .await?)
    }

    // ANCHOR: login
    async fn log_in(&self, customer: &str, token: &str) -> Result<()> {
        let raw = self.client.raw();
        if raw
            .increment_with_ttl(format!("attempts/{customer}"), 1, MINUTE)
            .await?
            > 5
        {
            return Err(ShopError::TooManyLogins);
        }
        let key = format!("login/{token}");
        self.db
            .run(async |transaction| {
                Ok(transaction.put_with_ttl(&key, customer.to_owned(), HOUR)?)
            })
            .await
    }
    // ANCHOR_END: login

    // ANCHOR: order
    async fn order(&self, token: &str, request_id: &str, item: &str) -> Result<Receipt> {
        let id = format!("requests/{token}/{request_id}");
        self.db
            .run_once(id, 24 * HOUR, async |transaction| {
                let login = transaction.get(format!("login/{token}")).await?;
                let customer = text(&login.ok_or(ShopError::NotLoggedIn)?);
                let order = transaction.start().await?.version();
                transaction.insert(self.orders.key((customer, order)), item.to_owned())?;
                transaction.insert(self.shipments.key(order), item.to_owned())?;
                transaction.add("orders-taken", 1)?;

                let stock = format!("stock/{item}");
                let left = transaction.get(&stock).await?;
                if left.is_none_or(|left| left == "0") {
                    // This discards the writes above.
                    return Err(ShopError::SoldOut);
                }
                transaction.add(&stock, -1)?;
                Ok(Receipt { order })
            })
            .await
    }
    // ANCHOR_END: order

    // ANCHOR: history
    /// Returns a customer's items, newest first, and the token of the next page.
    async fn history(
        &self,
        customer: &str,
        after: Option<PageToken>,
    ) -> Result<(Vec<String>, Option<PageToken>)> {
        let request = PageRequest::prefix(self.orders.subspace(customer));
        let now = self.db.snapshot(self.client.timestamp().await?);
        let page = now.page(request.reverse().after(after).limit(2)).await?;
        Ok((
            page.pairs.iter().map(|pair| text(&pair.value)).collect(),
            page.next,
        ))
    }
    // ANCHOR_END: history

    // ANCHOR: queue
    /// Returns false if no shipment is free. Any number of workers can call it.
    async fn ship_one(&self) -> Result<bool> {
        self.db
            .run(async |transaction| {
                let Some(job) = transaction
                    .scan_skip_locked(&self.shipments, 1)
                    .await?
                    .pop()
                else {
                    return Ok(false);
                };
                transaction.delete(&job.key)?;
                transaction.add(format!("shipped/{}", text(&job.value)), 1)?;
                Ok(true)
            })
            .await
    }
    // ANCHOR_END: queue

    // ANCHOR: lease
    async fn become_reporter(&self, host: &str) -> Result<Lease> {
        Ok(self
            .db
            .acquire_lease("reporter", host, Duration::from_secs(10))
            .await?)
    }

    async fn report(&self, lease: &Lease) -> Result<u64> {
        let now = self.db.snapshot(self.client.timestamp().await?);
        let orders = now.count_prefix(&self.orders).await?;
        self.db
            .run(async |transaction| {
                lease.fence(&transaction).await?;
                transaction.put("report", format!("{orders} orders"))?;
                Ok(orders)
            })
            .await
    }
    // ANCHOR_END: lease

    // ANCHOR: forget
    async fn forget(&self, customer: &str) -> Result<()> {
        Ok(self
            .db
            .delete_prefix(self.orders.subspace(customer))
            .await?)
    }
    // ANCHOR_END: forget
}

#[tokio::main]
#[allow(clippy::print_stdout, reason = "an example shows its results")]
async fn main() -> Result<()> {
    let pd = std::env::args().nth(1).unwrap_or("127.0.0.1:2379".into());
    let shop = Shop::new(Client::connect([pd], Options::default()).await?);
    let token = shop.client.timestamp().await?.version().to_string();
    shop.restock("book", 1).await?;
    shop.log_in("ada", &token).await?;
    for _ in 0..2 {
        println!("{:?}", shop.order(&token, "first", "book").await?);
    }
    while shop.ship_one().await? {}
    println!("ada has ordered {:?}", shop.history("ada", None).await?.0);
    let lease = shop.become_reporter("this host").await?;
    println!("orders: {}", shop.report(&lease).await?);
    lease.release().await?;
    shop.forget("ada").await
}

#[cfg(test)]
mod tests {
    use super::*;
    use yadkv_test_cluster::TestCluster;

    async fn shop_with_books(cluster: &TestCluster, books: i64) -> Result<Shop> {
        let shop = Shop::new(cluster.client());
        shop.restock("book", books).await?;
        shop.log_in("ada", "token").await?;
        Ok(shop)
    }

    // ANCHOR: test
    #[tokio::test]
    async fn an_order_that_is_repeated_after_a_timeout_is_taken_once() -> Result<()> {
        let cluster = TestCluster::start().await;
        let shop = shop_with_books(&cluster, 5).await?;
        cluster.conflict_next_commit();
        cluster.leave_next_write_undetermined();
        let first = shop.order("token", "request", "book").await?;
        cluster.change_leaders().await;
        assert_eq!(shop.order("token", "request", "book").await?, first);
        assert_eq!(shop.db.get("stock/book").await?, Some("4".into()));

        cluster.advance(HOUR).await;
        let late = shop.order("token", "another", "book").await;
        assert!(matches!(late, Err(ShopError::NotLoggedIn)));
        Ok(())
    }
    // ANCHOR_END: test

    #[tokio::test]
    async fn an_order_that_fails_leaves_nothing_and_the_others_are_shipped() -> Result<()> {
        let cluster = TestCluster::start().await;
        let shop = shop_with_books(&cluster, 3).await?;
        for request in ["a", "b", "c"] {
            shop.order("token", request, "book").await?;
        }
        assert!(matches!(
            shop.order("token", "d", "book").await,
            Err(ShopError::SoldOut)
        ));
        while shop.ship_one().await? {}
        assert_eq!(shop.db.get("shipped/book").await?, Some("3".into()));

        let (newest, next) = shop.history("ada", None).await?;
        assert_eq!(
            (newest.len(), shop.history("ada", next).await?.0.len()),
            (2, 1)
        );
        let lease = shop.become_reporter("one").await?;
        assert_eq!(shop.report(&lease).await?, 3);
        shop.forget("ada").await?;
        assert_eq!(shop.report(&lease).await?, 0);
        Ok(())
    }

    #[tokio::test]
    async fn logins_are_limited_for_a_minute() -> Result<()> {
        let cluster = TestCluster::start().await;
        let shop = Shop::new(cluster.client());
        for _ in 0..5 {
            shop.log_in("ada", "token").await?;
        }
        assert!(matches!(
            shop.log_in("ada", "token").await,
            Err(ShopError::TooManyLogins)
        ));
        cluster.advance(2 * MINUTE).await;
        shop.log_in("ada", "token").await
    }
}
