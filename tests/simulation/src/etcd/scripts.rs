//! Situations that random faults produce rarely or never.

use super::check::log::Row;
use super::clients::App;
use super::clients::keys::{list, put, put_if};
use super::cluster::{Cluster, TASK_TIME};
use super::ending::stored_rows;
use super::fronts::process::Status;
use super::fronts::{Settings, connect};
use super::history::Request;
use crate::machine::Machine;
use crate::run::catching_panics;
use futures::FutureExt;
use std::time::Duration;
use yadkv_etcd_core::Code;
use yadkv_etcd_core::proto::v3lockpb::LockRequest;

/// Two fronts that read every value from the stores.
const SETTINGS: Settings = Settings {
    fronts: 2,
    cache_bytes: 1,
    cleaned_rows_max: 1000,
};

/// A leader learns of its commit only after a rival has taken over, so it believes that its state is fresh. It must not
/// fail a comparison on that state.
pub fn deposed_leader(seed: u64) -> Result<(), String> {
    catching_panics(|| {
        let cluster = &mut Cluster::start(seed, SETTINGS)?;
        cluster.world.scheduler.lock().steady = true;
        let leader = cluster.leader().ok_or("no front leads")?;
        let rival = 1 - leader;
        let process = cluster.app.fronts.process(leader);
        let process = process.ok_or("the leader does not run")?;

        // The stores' responses are slow, so that the pause begins before the leader has one.
        for store in 0..cluster.world.stores.len() {
            let link = (Machine::Store(store), Machine::Client(leader));
            let network = &mut cluster.world.scheduler.lock().network;
            network.slow.insert(link, Duration::from_millis(100));
        }
        let first =
            cluster.spawn(|mut app| async move { app.demand(leader, put("k", "1", 0)).await });
        let has_key = |cluster: &Cluster| {
            let log = cluster.app.log.lock();
            log.timeline.latest().keys.contains_key(&b"k"[..])
        };
        cluster.run_until(TASK_TIME, has_key)?;
        process.set(Status::Paused);
        if !cluster.run_until(TASK_TIME, |cluster| cluster.leader() == Some(rival))? {
            return Err("no front takes over from a paused leader".into());
        }
        // Until the rival knows of its takeover, it would forward the write, and give the paused leader rows to commit.
        cluster.run_for(Duration::from_millis(100))?;
        let second = cluster.finish("the rival's write", |mut app| async move {
            app.demand(rival, put("k", "2", 0)).await
        })?;

        process.set(Status::Running);
        cluster.finish("the comparison", |mut app| async move {
            app.demand(leader, put_if("k", second.revision, "3")).await
        })?;
        cluster.wait("the first write", TASK_TIME, first)??;
        cluster.check()?;
        Ok(())
    })
}

/// A put's row is deleted behind the fronts' backs. Ranges and watches must report that, and not serve the key as absent
/// or empty.
pub fn missing_value(seed: u64) -> Result<(), String> {
    catching_panics(|| {
        let cluster = &mut Cluster::start(seed, SETTINGS)?;
        cluster.finish("reading a lost value", |mut app| async move {
            let revision = app.demand(0, put("k", "lost", 0)).await?.revision;
            replace_rows_of(&app, "k", None).await?;
            for number in 0..SETTINGS.fronts {
                // A front reads values at the timestamp of its last batch, which must follow the deletion.
                app.demand(number, put("other", "kept", 0)).await?;
                let server = app.fronts.server(number).ok_or("a front has gone")?;
                let read = server.execute(list(0, false)).await;
                if !matches!(&read, Err(error) if error.code() == Code::DATA_LOSS) {
                    return Err(format!("a range hides a missing value: {read:?}"));
                }
                let watched = app.replay(&server, revision, revision).await;
                if !matches!(&watched, Err(error) if error.code() == Code::DATA_LOSS) {
                    return Err(format!("a watch hides a missing value: {watched:?}"));
                }
            }
            Ok(())
        })
    })
}

/// A put's row gets another value behind the fronts' backs. The comparison of a cached value must stop its front.
pub fn changed_value(seed: u64) -> Result<(), String> {
    let settings = Settings {
        cache_bytes: 1 << 20,
        ..SETTINGS
    };
    catching_panics(|| {
        let cluster = &mut Cluster::start(seed, settings)?;
        cluster.finish("reading a changed value", |mut app| async move {
            app.demand(0, put("k", "old", 0)).await?;
            app.demand(0, list(0, false)).await?;
            replace_rows_of(&app, "k", Some("new")).await?;
            // A front compares at the timestamp of its last batch, which must follow the change.
            app.demand(0, put("other", "", 0)).await?;
            app.demand(0, list(0, false)).await
        })?;
        cluster.run_for(Duration::from_secs(1))
    })
}

/// A caller's lease ends after it has joined an empty line, and before its call goes on. Whoever comes next finds the line
/// empty again, so the first caller must not get the lock too.
pub fn lock_without_key(seed: u64) -> Result<(), String> {
    const LEASE: i64 = 7;
    catching_panics(|| {
        let cluster = &mut Cluster::start(seed, SETTINGS)?;
        cluster.finish("a lock", |mut app| async move {
            let grant = Request::Grant {
                lease: LEASE,
                ttl: 600,
            };
            app.demand(0, grant).await?;
            let server = app.fronts.server(0).ok_or("a front has gone")?;
            let mut locking = Box::pin(server.front.lock(LockRequest {
                name: "lock".into(),
                lease: LEASE,
            }));
            // The first poll queues the put of the caller's key.
            if let Some(early) = (&mut locking).now_or_never() {
                return Err(format!("a lock needs no commit: {early:?}"));
            }
            while !app
                .log
                .lock()
                .timeline
                .latest()
                .keys
                .contains_key(&b"lock/7"[..])
            {
                app.sleep_up_to(5).await;
            }
            app.demand(0, Request::Revoke { lease: LEASE }).await?;
            match locking.await {
                Err(error) if error.to_string() == "mutex: session is expired" => Ok(()),
                other => Err(format!("a caller without a key gets {other:?}")),
            }
        })
    })
}

/// Overwrites the rows of a key's puts with a value, or deletes them.
async fn replace_rows_of(app: &App, key: &str, value: Option<&'static str>) -> Result<(), String> {
    let client = connect(&app.process).await;
    let rows = stored_rows(&client).await;
    for pair in rows.map_err(|error| error.to_string())? {
        if matches!(Row::decode(&pair.key, &pair.value)?, Row::Put(kv) if kv.key == key) {
            let row = &pair.key;
            let transactions = client.transactions();
            let change = transactions.retry(|transaction| async move {
                match value {
                    Some(value) => transaction.put(row.clone(), value),
                    None => transaction.delete(row.clone()),
                }
            });
            change.await.map_err(|error| error.to_string())?;
        }
    }
    Ok(())
}
