//! Checks an empty etcd with the `etcd-client` crate. The only argument is its URL.

use etcd_client::{
    Client, Compare, CompareOp, DeleteOptions, Error, Event, EventType, GetOptions, KeyValue,
    LeaseTimeToLiveOptions, LockOptions, ProclaimOptions, PutOptions, ResignOptions, Txn, TxnOp,
    TxnOpResponse, WatchOptions, WatchStream,
};
use std::time::Duration;

type Result<T = ()> = std::result::Result<T, Error>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    let url = std::env::args().nth(1).expect("a URL");
    let client = &mut Client::connect([url], None).await?;
    keys(client).await?;
    transactions(client).await?;
    watches(client).await?;
    leases(client).await?;
    locks(client).await?;
    elections(client).await
}

async fn keys(client: &mut Client) -> Result {
    client.put("fruit/apple", "red", None).await?;
    client.put("fruit/pear", "yellow", None).await?;
    let options = PutOptions::new().with_prev_key();
    let put = client.put("fruit/apple", "green", Some(options)).await?;
    assert_eq!(value(put.prev_key()), "red");
    let options = GetOptions::new().with_prefix().with_limit(1);
    let page = client.get("fruit/", Some(options)).await?;
    assert_eq!((page.more(), page.count()), (true, 2));
    let apple = &page.kvs()[0];
    assert_eq!(apple.value_str()?, "green");
    assert_eq!(
        [
            apple.create_revision(),
            apple.mod_revision(),
            apple.version()
        ],
        [2, 4, 2]
    );
    let options = DeleteOptions::new().with_prefix();
    assert_eq!(client.delete("fruit/", Some(options)).await?.deleted(), 2);
    assert_eq!(count(client, "fruit/").await?, 0);
    println!("passed: keys");
    Ok(())
}

async fn transactions(client: &mut Client) -> Result {
    let create = |name| {
        Txn::new()
            .when([Compare::version("owner", CompareOp::Equal, 0)])
            .and_then([TxnOp::put("owner", name, None)])
            .or_else([TxnOp::get("owner", None)])
    };
    assert!(client.txn(create("ada")).await?.succeeded());
    let refused = client.txn(create("bob")).await?;
    assert!(!refused.succeeded());
    let [TxnOpResponse::Get(owner)] = &refused.op_responses()[..] else {
        panic!("the other branch has not run: {refused:?}");
    };
    assert_eq!(value(owner.kvs().first()), "ada");
    println!("passed: transactions");
    Ok(())
}

async fn watches(client: &mut Client) -> Result {
    let options = WatchOptions::new().with_prefix().with_prev_key();
    let mut watch = client.watch("news/", Some(options)).await?;
    assert!(watch.message().await?.expect("a response").created());
    client.put("news/a", "old", None).await?;
    client.put("news/a", "new", None).await?;
    client.put("other", "unseen", None).await?;
    client.delete("news/a", None).await?;
    let events = next_events(&mut watch, 3).await?;
    let seen: Vec<_> = events
        .iter()
        .map(|event| {
            (
                event.event_type(),
                value(event.prev_kv()),
                value(event.kv()),
            )
        })
        .collect();
    let expected = [
        (EventType::Put, "", "old"),
        (EventType::Put, "old", "new"),
        (EventType::Delete, "new", ""),
    ];
    assert_eq!(seen, expected);
    println!("passed: watches");
    Ok(())
}

async fn leases(client: &mut Client) -> Result {
    let lease = grant(client, 600).await?;
    let options = PutOptions::new().with_lease(lease);
    client.put("session", "open", Some(options)).await?;
    let (mut keeper, mut renewals) = client.lease_keep_alive(lease).await?;
    keeper.keep_alive().await?;
    assert_eq!(renewals.message().await?.expect("a response").ttl(), 600);
    let options = LeaseTimeToLiveOptions::new().with_keys();
    let details = client.lease_time_to_live(lease, Some(options)).await?;
    assert_eq!(details.keys(), [b"session"]);
    client.lease_revoke(lease).await?;
    assert_eq!(count(client, "session").await?, 0);

    let options = PutOptions::new().with_lease(grant(client, 3).await?);
    let put = client.put("session", "brief", Some(options)).await?;
    let options =
        WatchOptions::new().with_start_revision(put.header().expect("a header").revision() + 1);
    let mut watch = client.watch("session", Some(options)).await?;
    assert_eq!(
        next_events(&mut watch, 1).await?[0].event_type(),
        EventType::Delete
    );
    println!("passed: leases");
    Ok(())
}

async fn locks(client: &mut Client) -> Result {
    let options = LockOptions::new().with_lease(grant(client, 600).await?);
    let first = client.lock("door", Some(options)).await?;
    // Without a lease in the request, the server grants one.
    let mut rival = client.clone();
    let second = tokio::spawn(async move { rival.lock("door", None).await });
    wait_for_contenders(client, "door/", 2).await?;
    assert!(!second.is_finished());
    client.unlock(first.key()).await?;
    let second = second.await.expect("no panic")?;
    assert_eq!(client.get(second.key(), None).await?.count(), 1);
    assert_eq!(count(client, "door/").await?, 1);
    println!("passed: locks");
    Ok(())
}

async fn elections(client: &mut Client) -> Result {
    let lease = grant(client, 600).await?;
    let ada = client.campaign("mayor", "ada", lease).await?.take_leader();
    let ada = ada.expect("a leader key");
    let mut observer = client.observe("mayor").await?;
    let mut next_observed = async || -> Result<String> {
        let response = observer.message().await?.expect("a response");
        Ok(value(response.kv()).to_owned())
    };
    assert_eq!(next_observed().await?, "ada");

    let lease = grant(client, 600).await?;
    let mut rival = client.clone();
    let bob = tokio::spawn(async move { rival.campaign("mayor", "bob", lease).await });
    wait_for_contenders(client, "mayor/", 2).await?;
    let options = ProclaimOptions::new().with_leader(ada.clone());
    client.proclaim("ada again", Some(options)).await?;
    assert_eq!(next_observed().await?, "ada again");
    assert!(!bob.is_finished());
    client
        .resign(Some(ResignOptions::new().with_leader(ada)))
        .await?;
    bob.await.expect("no panic")?;
    assert_eq!(next_observed().await?, "bob");
    assert_eq!(value(client.leader("mayor").await?.kv()), "bob");
    println!("passed: elections");
    Ok(())
}

/// Returns the value as text, which is empty if there is no pair.
fn value(pair: Option<&KeyValue>) -> &str {
    pair.map_or("", |pair| pair.value_str().expect("text"))
}

async fn count(client: &mut Client, prefix: &str) -> Result<i64> {
    let options = GetOptions::new().with_prefix().with_count_only();
    Ok(client.get(prefix, Some(options)).await?.count())
}

async fn grant(client: &mut Client, seconds: i64) -> Result<i64> {
    Ok(client.lease_grant(seconds, None).await?.id())
}

async fn next_events(watch: &mut WatchStream, count: usize) -> Result<Vec<Event>> {
    let mut events = Vec::new();
    while events.len() < count {
        events.extend_from_slice(watch.message().await?.expect("a response").events());
    }
    Ok(events)
}

async fn wait_for_contenders(client: &mut Client, prefix: &str, contenders: i64) -> Result {
    while count(client, prefix).await? < contenders {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}
