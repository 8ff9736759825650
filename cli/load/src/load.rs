//! Runs the client tasks and collects their statistics. Each client has at most one operation in
//! flight.
//!
//! Throughput counts the responses that arrive in the measured interval, whenever their requests
//! started. Latency covers the operations that were scheduled to start in it, however long they
//! take. In an open loop ([`crate::pace`]) that includes operations that never started because all
//! clients were busy.

use crate::cpu_time::CpuTime;
use crate::pace::Schedule;
use crate::report::{Report, Stats};
use crate::targets::Target;
use crate::workload::RequestGenerator;
use crate::{Error, Options};
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::{Mutex, MutexGuard};
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::num::NonZero;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The number of concurrent writes while preloading.
const PRELOADERS: u64 = 128;

/// Preloads, warms up and measures.
pub async fn run(target: Arc<dyn Target>, options: Options) -> Result<Report, Error> {
    let requests = RequestGenerator::new(options.workload, options.shape);
    if options.preload && options.workload.reads() {
        preload(&*target, &requests, options.shape.records).await?;
    }
    let pacer = Pacer::begin(options)?;
    let sharded = Arc::new(ShardedStats::new(options.time));
    let mut clients = JoinSet::new();
    for number in 0..options.clients {
        clients.spawn(client(
            target.clone(),
            requests.clone(),
            pacer.clone(),
            sharded.clone(),
            number,
        ));
    }
    let servers = target.processes();
    tokio::time::sleep_until(pacer.measured).await;
    let before = CpuTime::now(&servers);
    tokio::time::sleep_until(pacer.end).await;
    let cpu = CpuTime::now(&servers).since(before);
    clients.join_all().await;
    let mut all = sharded.sum();
    if let Some(schedule) = &pacer.schedule {
        all.not_begun(&schedule.backlog(), pacer.measured.into_std());
    }
    Ok(Report::new(target.name(), &options, &all, cpu))
}

/// Writes every record once.
async fn preload(
    target: &dyn Target,
    requests: &RequestGenerator,
    records: u64,
) -> Result<(), Error> {
    let writers = (0..PRELOADERS.min(records)).map(|writer| async move {
        let mut random = StdRng::seed_from_u64(writer);
        let session = usize::try_from(writer).unwrap_or(0);
        for number in (writer..records).step_by(PRELOADERS as usize) {
            let (key, value) = requests.record(number, &mut random);
            target.put(session, key, value).await?;
        }
        Ok(())
    });
    let written: Vec<Result<(), String>> = writers.collect::<FuturesUnordered<_>>().collect().await;
    let written: Result<(), String> = written.into_iter().collect();
    written.map_err(|reason| Error::Target {
        target: target.name().into(),
        reason: format!("preloading: {reason}"),
    })
}

/// Decides when operations start.
#[derive(Clone)]
struct Pacer {
    measured: Instant,
    end: Instant,
    /// The schedule of an open loop.
    schedule: Option<Schedule>,
}

impl Pacer {
    fn begin(options: Options) -> Result<Self, Error> {
        let begin = Instant::now();
        let measured = begin + options.warm_up;
        let end = measured + options.time;
        let schedule = options
            .rate
            .map(|rate| Schedule::begin(begin.into_std(), end.into_std(), rate))
            .transpose()
            .map_err(|error| Error::Schedule(error.to_string()))?;
        Ok(Self {
            measured,
            end,
            schedule,
        })
    }

    /// Waits until the next operation is due and returns its scheduled start, or `None` at the end
    /// of the run.
    async fn next(&self) -> Option<Instant> {
        if let Some(schedule) = &self.schedule {
            return schedule.next().await.map(Instant::from_std);
        }
        let now = Instant::now();
        (now < self.end).then_some(now)
    }
}

/// Client statistics with one shard per core. A histogram per client would take megabytes in total,
/// and its cache misses would slow the servers down.
pub(crate) struct ShardedStats {
    time: Duration,
    shards: Vec<Mutex<Stats>>,
}

impl ShardedStats {
    pub(crate) fn new(time: Duration) -> Self {
        let shards = std::thread::available_parallelism().map_or(1, NonZero::get);
        Self {
            time,
            shards: (0..shards).map(|_| Mutex::new(Stats::new(time))).collect(),
        }
    }

    pub(crate) fn of(&self, client: usize) -> MutexGuard<'_, Stats> {
        self.shards[client % self.shards.len()].lock()
    }

    pub(crate) fn sum(&self) -> Stats {
        let mut sum = Stats::new(self.time);
        for shard in &self.shards {
            sum.merge(&shard.lock());
        }
        sum
    }
}

async fn client(
    target: Arc<dyn Target>,
    requests: RequestGenerator,
    pacer: Pacer,
    sharded: Arc<ShardedStats>,
    number: usize,
) {
    let mut random = StdRng::seed_from_u64(number as u64 ^ 0x00C1_1E27);
    while let Some(scheduled) = pacer.next().await {
        let next = requests.next(&mut random);
        let answer = target.call(number, next.request).await;
        let now = Instant::now();
        if let Some(inserted) = next.inserts {
            requests.inserted(inserted, answer.is_ok());
        }
        let counts = scheduled >= pacer.measured;
        let verified = answer.and_then(|found| next.expectation.verify(found));
        let mut stats = sharded.of(number);
        match verified {
            Ok(records) => {
                if counts {
                    stats.record_latency(now - scheduled);
                }
                if let Some(at) = now.checked_duration_since(pacer.measured) {
                    stats.record_response(at, records);
                }
            }
            Err(kind) if counts => stats.failed(kind),
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Keys;
    use crate::targets::CallResult;
    use crate::workload::Found;
    use crate::workload::{Request, Shape, Workload};
    use futures::FutureExt;
    use futures::future::BoxFuture;

    const VALUE_BYTES: usize = 16;
    const WARM_UP: Duration = Duration::from_millis(200);

    /// A target with a fixed latency that fails for an initial period.
    struct Slow {
        begun: Instant,
        takes: Duration,
        fails_for: Duration,
    }

    impl Target for Slow {
        fn name(&self) -> &'static str {
            "slow"
        }

        fn call(&self, _: usize, _: Request) -> BoxFuture<'_, CallResult> {
            let fails = self.begun.elapsed() < self.fails_for;
            async move {
                tokio::time::sleep(self.takes).await;
                if fails {
                    Err("not yet".into())
                } else {
                    Ok(Found::values([[7; VALUE_BYTES]]))
                }
            }
            .boxed()
        }

        fn processes(&self) -> Vec<u32> {
            Vec::new()
        }
    }

    async fn measure(takes: u64, fails_for: Duration, clients: usize, rate: Option<f64>) -> Report {
        let target = Slow {
            begun: Instant::now(),
            takes: Duration::from_millis(takes),
            fails_for,
        };
        run(Arc::new(target), options(clients, rate))
            .await
            .expect("measured")
    }

    fn options(clients: usize, rate: Option<f64>) -> Options {
        Options {
            workload: Workload::Get,
            shape: Shape {
                records: 10,
                value_bytes: VALUE_BYTES,
                batch: 1,
                keys: Keys::Uniform,
            },
            preload: false,
            clients,
            rate,
            warm_up: WARM_UP,
            time: Duration::from_millis(500),
        }
    }

    #[test]
    fn shards_add_up_exactly() {
        let sharded = ShardedStats::new(Duration::from_secs(1));
        let clients = 3 * sharded.shards.len() + 1;
        for client in 0..clients {
            sharded.of(client).record_response(Duration::ZERO, 2);
            sharded.of(client).failed("not yet".into());
        }
        let options = options(clients, None);
        let report = Report::new("slow", &options, &sharded.sum(), CpuTime::default());
        assert_eq!(report.per_second, [clients as u64]);
        assert_eq!(report.errors, clients as u64);
        assert!((report.records_per_s - 4.0 * clients as f64).abs() < 1e-6);
    }

    #[tokio::test]
    async fn warm_up_is_not_counted() {
        let report = measure(1, WARM_UP / 2, 4, None).await;
        assert_eq!(report.errors, 0);
        assert!(report.ops_per_s > 0.0 && report.ops_per_s <= 4008.0);
        assert_eq!(report.server_us_per_op, None);
    }

    #[tokio::test]
    async fn errors_do_not_count_as_throughput() {
        let report = measure(1, Duration::MAX, 4, None).await;
        assert_eq!((report.ops_per_s, report.records_per_s), (0.0, 0.0));
        assert!(report.errors > 0);
        assert_eq!(report.errors_by_kind["not yet"], report.errors);
    }

    /// One client at 10 ms per operation can start only 70 of the 700 scheduled ones.
    #[tokio::test]
    async fn overloaded_open_loop_reports_its_backlog() {
        let report = measure(10, Duration::ZERO, 1, Some(1000.0)).await;
        assert!(report.ops_per_s <= 102.0, "{}", report.ops_per_s);
        assert!(report.not_begun >= 400, "{}", report.not_begun);
        // Only the first tenth of the schedule is started, so the others wait until the end of the
        // run.
        assert!(report.p50_us >= 200_000, "{}", report.p50_us);
    }

    #[tokio::test]
    async fn open_loop_does_not_exceed_its_rate() {
        let report = measure(0, Duration::ZERO, 8, Some(100.0)).await;
        // The bound allows all 70 operations, in case a pause has delayed those of the warm-up.
        assert!(report.ops_per_s <= 140.0, "{}", report.ops_per_s);
        assert_eq!(report.errors, 0);
    }
}
