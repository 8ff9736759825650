//! Writes every record with its own put, as YCSB's load phase does.

use crate::cpu_time::CpuTime;
use crate::load::ShardedStats;
use crate::report::Report;
use crate::targets::Target;
use crate::workload::{RequestGenerator, Workload};
use crate::{Error, Options};
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The run fails if a record cannot be written in this many attempts.
const ATTEMPTS_MAX: u32 = 5;
/// The run fails after this time, which bounds its per-second statistics.
const TIME_MAX: Duration = Duration::from_hours(48);

/// The state that the clients share.
struct Fill {
    target: Arc<dyn Target>,
    requests: RequestGenerator,
    records: u64,
    next_record: AtomicU64,
    began: Instant,
    stats: ShardedStats,
}

pub(super) async fn run(target: &Arc<dyn Target>, options: Options) -> Result<Report, Error> {
    let servers = target.processes();
    let before = CpuTime::now(&servers);
    let fill = Arc::new(Fill {
        target: target.clone(),
        requests: RequestGenerator::new(Workload::A, options.shape),
        records: options.shape.records,
        next_record: AtomicU64::new(0),
        began: Instant::now(),
        stats: ShardedStats::new(TIME_MAX),
    });
    let mut clients: JoinSet<_> = (0..options.clients)
        .map(|client| fill.clone().client(client))
        .collect();
    while let Some(ended) = clients.join_next().await {
        let ended = ended.unwrap_or_else(|error| Err(error.to_string()));
        ended.map_err(|reason| Error::Target {
            target: target.name().into(),
            reason: format!("loading the data set: {reason}"),
        })?;
    }
    let time = fill.began.elapsed();
    let cpu = CpuTime::now(&servers).since(before);
    let options = Options { time, ..options };
    let mut report = Report::new(target.name(), &options, &fill.stats.sum(), cpu);
    report.per_second.truncate(time.as_secs() as usize + 1);
    Ok(report)
}

impl Fill {
    async fn client(self: Arc<Self>, client: usize) -> Result<(), String> {
        let mut random = StdRng::seed_from_u64(client as u64);
        while self.began.elapsed() < TIME_MAX {
            let number = self.next_record.fetch_add(1, Ordering::Relaxed);
            if number >= self.records {
                return Ok(());
            }
            let (key, value) = self.requests.record(number, &mut random);
            let (sent, mut attempts) = (Instant::now(), 0);
            while let Err(kind) = self.target.put(client, key.clone(), value.clone()).await {
                attempts += 1;
                if attempts == ATTEMPTS_MAX {
                    return Err(kind);
                }
                self.stats.of(client).failed(kind);
            }
            let (now, mut stats) = (Instant::now(), self.stats.of(client));
            stats.record_latency(now - sent);
            stats.record_response(now - self.began, 1);
        }
        Err("not finished after 48 hours; use a smaller data set or more clients".into())
    }
}
