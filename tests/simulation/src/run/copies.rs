//! Scripted races between the copies of a raw write, which must change each key once.

use super::races::{self, Outcome};
use super::{finish, pause, start};
use crate::fault::Action;
use crate::machine::Machine;
use crate::workload::ClientTask;
use crate::workload::intercept::StoreCall;
use crate::world::World;
use bytes::Bytes;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{Either, select};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::runtime::CallError;
use yadkv_client::{Client, Error, Options, RawClient, Swap};
use yadkv_proto::api::StoreResponse;
use yadkv_proto::codec;
use yadkv_proto::kvrpcpb::RawPutResponse;
use yadkv_storage_core::request::{describe, region_error};

/// These keys start in one region.
const KEYS: [&str; 3] = ["b1", "b2", "b3"];

fn is_write(call: &StoreCall) -> bool {
    describe(&call.request).is_some_and(|(kind, _)| kind.is_write())
}

fn broken() -> CallError {
    CallError::Lost("the connection broke".into())
}

async fn direct(task: &ClientTask) -> Client {
    task.connect(|| task.runtime()).await
}

/// Connects a client that loses the response to its first executed write, and runs `meanwhile` before it notices.
async fn losing(
    task: &ClientTask,
    meanwhile: impl Future<Output = Outcome> + Send + 'static,
) -> RawClient {
    let meanwhile = Arc::new(Mutex::new(Some(meanwhile)));
    let scheduler = task.scheduler.clone();
    let hook = move |call: StoreCall| {
        let (meanwhile, scheduler) = (meanwhile.clone(), scheduler.clone());
        async move {
            let is_write = is_write(&call);
            let response = call.send().await?;
            let is_executed = is_write && response.region_error().is_none();
            let Some(meanwhile) = meanwhile.lock().take_if(|_| is_executed) else {
                return Ok(response);
            };
            if let Err(error) = meanwhile.await {
                scheduler.lock().violated(error.to_string());
            }
            Err(broken())
        }
    };
    task.intercepted_client(hook, Options::default().timeout)
        .await
        .raw()
}

async fn expect_values(raw: &RawClient, expected: [Option<&str>; 3]) -> Outcome {
    let found = raw.batch_get(KEYS).await?;
    if found != expected.map(|value| value.map(|value| Bytes::from(value.to_owned()))) {
        return Err(
            format!("a write has a second effect: {found:?} instead of {expected:?}").into(),
        );
    }
    Ok(())
}

/// The response to a write is lost, and another client overwrites its keys before it is sent again. With an odd seed,
/// the region also splits between them.
pub fn lost_response(seed: u64) -> Result<(), String> {
    races::run(seed, |task| async move {
        let others = direct(&task).await;
        // Only the first write meets the split.
        let kinds = if seed % 4 < 2 {
            ["batch put", "range", "batch delete", "put", "delete"]
        } else {
            ["range", "batch delete", "batch put", "put", "delete"]
        };
        for (round, kind) in kinds.into_iter().enumerate() {
            let client = others.clone();
            let meanwhile = async move {
                client
                    .raw()
                    .batch_put(KEYS.map(|key| (key, "second")))
                    .await?;
                if !seed.is_multiple_of(2) && round == 0 {
                    let boundary = codec::encode(b"r\0\0\0b2");
                    client.admin().split_regions([boundary], None).await?;
                }
                Ok(())
            };
            let raw = losing(&task, meanwhile).await;
            // After a split, the other region's part may come before or after the second write.
            let is_whole = seed.is_multiple_of(2) || round == 0;
            let keys = KEYS[usize::from(!is_whole)..].to_vec();
            let pairs = Vec::from_iter(keys.iter().map(|key| (*key, "first")));
            match kind {
                "batch put" => raw.batch_put(pairs).await?,
                "batch delete" => raw.batch_delete(keys).await?,
                "range" => raw.delete_range(keys[0], "b4").await?,
                "put" => raw.put(KEYS[0], "first").await?,
                _ => raw.delete(KEYS[0]).await?,
            }
            expect_values(&raw, [Some("second"); 3]).await?;
        }
        Ok(())
    })
}

/// The response to a compare-and-swap is lost, and the key changes so that a second execution would differ.
pub fn lost_swap(seed: u64) -> Result<(), String> {
    let long = Bytes::from(vec![7; 5000]);
    races::run(seed, |task| async move {
        let others = direct(&task).await.raw();
        let swap = |swapped, previous: &'static str| Swap {
            swapped,
            previous: Some(previous.into()),
        };
        // A store keeps no long value, so that call is evaluated again. Its first copy has had no effect.
        let cases = [
            ("expected".into(), swap(true, "expected"), "expected"),
            ("other".into(), swap(false, "other"), "expected"),
            (long, swap(true, "expected"), "new"),
        ];
        for (before, result, after) in cases {
            others.put(KEYS[0], before).await?;
            let writer = others.clone();
            let raw = losing(
                &task,
                async move { Ok(writer.put(KEYS[0], "expected").await?) },
            )
            .await;
            let found = raw
                .compare_and_swap(KEYS[0], Some("expected".into()), "new")
                .await?;
            if found != result {
                return Err(format!("the swap gets {found:?} instead of {result:?}").into());
            }
            expect_values(&raw, [Some(after), None, None]).await?;
        }
        Ok(())
    })
}

/// The first copy of a put arrives after the second one and another client's write, and again after its own client's
/// next write.
pub fn first_copy_arrives_last(seed: u64) -> Result<(), String> {
    races::run(seed, |task| async move {
        let delayed: Arc<Mutex<Option<StoreCall>>> = Arc::default();
        let kept = delayed.clone();
        let hook = move |call: StoreCall| {
            let mut kept = kept.lock();
            let is_kept = is_write(&call) && kept.is_none();
            if is_kept {
                *kept = Some(call.clone());
            }
            async move {
                if is_kept {
                    Err(broken())
                } else {
                    call.send().await
                }
            }
        };
        let raw = task
            .intercepted_client(hook, Options::default().timeout)
            .await
            .raw();
        raw.get(KEYS[0]).await?;
        raw.put(KEYS[0], "first").await?;
        direct(&task).await.raw().put(KEYS[0], "second").await?;
        let late = delayed.lock().clone().ok_or("no write was delayed")?;
        late.clone().send().await?;
        expect_values(&raw, [Some("second"), None, None]).await?;
        raw.put(KEYS[1], "next").await?;
        late.send().await?;
        expect_values(&raw, [Some("second"), Some("next"), None]).await
    })
}

/// Two copies of each put reach the leader together. It must turn one away while the other is in flight.
pub fn copies_in_flight(seed: u64) -> Result<(), String> {
    races::run(seed, |task| async move {
        let turned_away = Arc::new(Mutex::new(0));
        let count = turned_away.clone();
        let hook = move |call: StoreCall| {
            let count = count.clone();
            async move {
                let (one, other) = futures::join!(call.clone().send(), call.send());
                let is_in_flight = |response: &StoreResponse| {
                    response
                        .region_error()
                        .is_some_and(|error| error.message.contains("in flight"))
                };
                let (one, other) = (one?, other?);
                *count.lock() += usize::from(is_in_flight(&one) != is_in_flight(&other));
                Ok(if is_in_flight(&one) { other } else { one })
            }
        };
        let raw = task
            .intercepted_client(hook, Options::default().timeout)
            .await
            .raw();
        for _ in 0..20 {
            raw.put(KEYS[0], "twice").await?;
        }
        if *turned_away.lock() == 0 {
            return Err("the leader proposes a copy of a write that is in flight".into());
        }
        Ok(())
    })
}

/// A store no longer knows an id. A fresh write gets another one, and a write with a lost copy must not.
pub fn forgotten_id(seed: u64) -> Result<(), String> {
    races::run(seed, |task| async move {
        let script = Arc::new(Mutex::new(Vec::new()));
        let answers = script.clone();
        let hook = move |call: StoreCall| {
            let answer = answers.lock().pop();
            async move {
                match answer {
                    Some(answer) => answer,
                    None => call.send().await,
                }
            }
        };
        let raw = task
            .intercepted_client(hook, Duration::from_secs(5))
            .await
            .raw();
        // This time is so far ahead that the real store refuses it in turn.
        let expired = StoreResponse::RawPut(RawPutResponse {
            region_error: Some(region_error::write_id_expired(u64::MAX, false).into()),
            ..Default::default()
        });
        *script.lock() = vec![Ok(expired.clone())];
        raw.put(KEYS[0], "fresh").await?;
        *script.lock() = vec![Ok(expired), Err(broken())];
        let result = raw.put(KEYS[0], "lost").await;
        if !matches!(result, Err(Error::OutcomeUnknown { .. })) {
            return Err(format!("the write with a lost copy gets {result:?}").into());
        }
        expect_values(&raw, [Some("fresh"), None, None]).await
    })
}

/// Runs `faults` between a put whose response is lost and its second copy. Another client has overwritten the key by then.
///
/// Returns the result of the put.
fn copy_after(
    world: &mut World,
    faults: impl FnOnce(&mut World) -> Result<(), String>,
) -> Result<Result<(), Error>, String> {
    let task = world.client_task(3);
    let (overwritten, is_overwritten) = oneshot::channel();
    let (resume, is_resumed) = oneshot::channel();
    let (put, others) = finish(world, "the first copy", async move {
        let others = direct(&task).await.raw();
        let writer = others.clone();
        let meanwhile = async move {
            writer.put(KEYS[0], "second").await?;
            overwritten.send(()).map_err(|()| "the script has ended")?;
            Ok(is_resumed.await?)
        };
        let raw = losing(&task, meanwhile).await;
        let put = async move { raw.put(KEYS[0], "first").await };
        match select(put.boxed(), is_overwritten).await {
            Either::Left((result, _)) => Err(format!("the put ends early with {result:?}")),
            Either::Right((_, put)) => Ok((put, others)),
        }
    })?;
    faults(world)?;
    resume.send(()).map_err(|()| "the put has ended")?;
    finish(world, "the second copy", async move {
        let result = put.await;
        let checked = expect_values(&others, [Some("second"), None, None]).await;
        checked.map_err(|error| error.to_string())?;
        Ok(result)
    })
}

/// The second copy reaches a new leader that has the first one in its log, but has not applied it.
pub fn copy_before_apply(seed: u64) -> Result<(), String> {
    let world = &mut World::new(seed, 3);
    start(world)?;
    for region in world.regions() {
        world.act(Action::Transfer(region, 0));
    }
    pause(world, 1)?;
    for store in [1, 2] {
        let stall = Duration::from_secs(8);
        world.act(Action::StallApply(Machine::Store(store), stall));
    }
    let result = copy_after(world, |world| {
        world.kill(Machine::Store(0), false);
        Ok(())
    })?;
    result.map_err(|error| format!("the put does not get its first result: {error}"))
}

/// All stores restart before the second copy, so only the entries that they apply again have receipts.
pub fn copy_after_restart(seed: u64) -> Result<(), String> {
    let world = &mut World::new(seed, 3);
    start(world)?;
    let result = copy_after(world, |world| {
        // The longer the pause, the more likely it is that the stores have made their applied state durable.
        pause(world, 1 + 3 * (seed % 4))?;
        for store in 0..3 {
            world.kill(Machine::Store(store), false);
            world.boot(Machine::Store(store));
        }
        Ok(())
    })?;
    match result {
        Ok(()) | Err(Error::OutcomeUnknown { .. }) => Ok(()),
        Err(error) => Err(format!("the put has had an effect, but gets: {error}")),
    }
}
