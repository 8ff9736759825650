//! The storage floor: only the engine writes of three replicas, without network or consensus. A
//! three-replica cluster on one machine must do at least this work.
//!
//! Queued requests are combined into one log entry. Each replica's thread syncs the entry to its
//! log and then writes the data without syncing, as a store does. Requests are acknowledged when
//! all three have finished; a replica may run ahead of the others. The engines are those of a
//! store, with the same [`EngineSizes`].
//!
//! Clients wait once [`QUEUE`] requests are queued. The target runs inside the load generator, so
//! its CPU time counts as the client's.

use bytes::{BufMut, Bytes, BytesMut};
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use tempfile::TempDir;
use tokio::sync::{mpsc, oneshot};
use yadkv_engine::journal::{self, Journal, Keys, MARKER_DELAY};
use yadkv_engine::rocks::{BlockCache, FamilyOptions, Options, Rocks};
use yadkv_engine::{ColumnFamily, Durability, LogEngine, WriteBatch};
use yadkv_load::Error;
use yadkv_load::targets::{CallResult, Target, failed};
use yadkv_load::workload::{Found, Request, Workload};

const NAME: &str = "floor";
const REPLICAS: usize = 3;
const FAMILY: ColumnFamily = ColumnFamily(0);
const QUEUE: usize = 4096;
/// The maximum number of requests per batch.
const BATCH_REQUESTS_MAX: usize = 256;
/// The capacity of each replica's queue of batches.
const REPLICA_QUEUE: usize = 2;

/// The resource limits of a store's engines.
#[derive(Clone, Copy, Debug)]
pub struct EngineSizes {
    /// The size of the block cache.
    pub cache_bytes: usize,
    /// The size of the memtables. The log retains as much, to cover unflushed data.
    pub memtable_bytes: usize,
    /// The size of a log segment.
    pub segment_bytes: u64,
    /// The total size of the log segments that are kept for recycling.
    pub kept_bytes: u64,
    /// The rate limit of flushes and compactions, in bytes per second.
    pub background_rate: u64,
}

type Records = Vec<(Bytes, Bytes)>;

struct Write {
    records: Records,
    written: oneshot::Sender<CallResult>,
}

/// The writes that each replica performs for one log entry.
#[derive(Clone)]
struct Batch {
    entry: WriteBatch,
    data: WriteBatch,
    /// Acknowledges the requests when the last replica drops it.
    waiting: Arc<Waiting>,
}

struct Waiting {
    writes: Mutex<Vec<Write>>,
    failed: Mutex<Option<String>>,
}

struct Replica {
    log: Journal,
    data: Rocks,
}

/// Three replicas and the threads that write them.
pub struct Floor {
    /// Dropping this sender stops the threads.
    writes: Option<mpsc::Sender<Write>>,
    threads: Vec<JoinHandle<()>>,
    _folder: TempDir,
}

impl Floor {
    /// Opens three replicas in a temporary directory.
    pub fn start(engine_sizes: EngineSizes) -> Result<Self, Error> {
        let folder = TempDir::new().map_err(|error| failed(NAME, error))?;
        let (mut replicas, mut threads) = (Vec::new(), Vec::new());
        for number in 0..REPLICAS {
            let replica = Replica::open(&folder.path().join(number.to_string()), engine_sizes);
            let replica = replica.map_err(|error| failed(NAME, error))?;
            let (batches, waiting) = mpsc::channel(REPLICA_QUEUE);
            // The thread exits when the batching thread does.
            threads.push(std::thread::spawn(move || replica.serve(waiting)));
            replicas.push(batches);
        }
        let (writes, waiting) = mpsc::channel(QUEUE);
        let log = Log::new(engine_sizes.memtable_bytes);
        threads.push(std::thread::spawn(move || {
            batch_writes(log, &replicas, waiting)
        }));
        Ok(Self {
            writes: Some(writes),
            threads,
            _folder: folder,
        })
    }

    async fn write(&self, records: Records) -> CallResult {
        let (written, answer) = oneshot::channel();
        let gone = "the writer has ended";
        let writes = self.writes.as_ref().ok_or(gone)?;
        let sent = writes.send(Write { records, written }).await;
        sent.map_err(|_| gone.to_owned())?;
        answer.await.map_err(|_| gone.to_owned())?
    }
}

impl Drop for Floor {
    /// Joins the threads before the directory is removed.
    fn drop(&mut self) {
        self.writes = None;
        for thread in self.threads.drain(..) {
            // A thread that has panicked has also stopped writing.
            let _ = thread.join();
        }
    }
}

impl Replica {
    fn open(folder: &Path, engine_sizes: EngineSizes) -> yadkv_engine::Result<Self> {
        let log = journal::Options {
            families: vec![Keys::Numbered],
            segment_bytes: engine_sizes.segment_bytes,
            spare_bytes: engine_sizes.kept_bytes,
            marker_delay: MARKER_DELAY,
        };
        let families = vec![FamilyOptions::new("data")];
        let mut data = Options::new(families, BlockCache::new(engine_sizes.cache_bytes));
        data.write_buffer_bytes = engine_sizes.memtable_bytes;
        data.background_rate = engine_sizes.background_rate;
        // The replicas share this process's thread pools.
        (data.compaction_threads, data.flush_threads) = (2 * REPLICAS, REPLICAS);
        std::fs::create_dir_all(folder)
            .map_err(|error| yadkv_engine::Error::Read(error.to_string()))?;
        Ok(Self {
            log: Journal::open(folder.join("log"), log)?,
            data: Rocks::open(folder.join("data"), &data)?,
        })
    }

    fn serve(self, mut waiting: mpsc::Receiver<Batch>) {
        while let Some(batch) = waiting.blocking_recv() {
            let written = self
                .log
                .write(batch.entry, Durability::Synced)
                .and_then(|()| self.data.write(batch.data, Durability::Buffered));
            if let Err(error) = written {
                *batch.waiting.failed.lock() = Some(error.to_string());
            }
        }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        let answer = match self.failed.get_mut().take() {
            Some(reason) => Err(reason),
            None => Ok(Found::NOTHING),
        };
        for write in self.writes.get_mut().drain(..) {
            // The client may have given up.
            let _ = write.written.send(answer.clone());
        }
    }
}

/// Batches queued requests and sends each batch to all replicas.
fn batch_writes(
    mut log: Log,
    replicas: &[mpsc::Sender<Batch>],
    mut waiting: mpsc::Receiver<Write>,
) {
    let mut together = Vec::new();
    while waiting.blocking_recv_many(&mut together, BATCH_REQUESTS_MAX) > 0 {
        let (entry, data) = log.batches(&together);
        let waiting = Waiting {
            writes: Mutex::new(std::mem::take(&mut together)),
            failed: Mutex::new(None),
        };
        let batch = Batch {
            entry,
            data,
            waiting: Arc::new(waiting),
        };
        for replica in replicas {
            if replica.blocking_send(batch.clone()).is_err() {
                *batch.waiting.failed.lock() = Some("a replica has ended".into());
            }
        }
    }
}

/// Tracks the entries in the replicas' logs.
struct Log {
    /// The log is truncated to this size.
    bytes_max: usize,
    index: u64,
    /// The index and size of each entry.
    entries: VecDeque<(u64, usize)>,
    bytes: usize,
}

impl Log {
    fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            index: 0,
            entries: VecDeque::new(),
            bytes: 0,
        }
    }

    /// Builds the log batch, which has one entry, and the data batch.
    fn batches(&mut self, together: &[Write]) -> (WriteBatch, WriteBatch) {
        let (mut entries, mut data) = (WriteBatch::new(), WriteBatch::new());
        let mut entry = BytesMut::new();
        for (key, value) in together.iter().flat_map(|write| &write.records) {
            entry.put_slice(key);
            entry.put_slice(value);
            data.put(FAMILY, key.clone(), value.clone());
        }
        self.index += 1;
        self.bytes += entry.len();
        self.entries.push_back((self.index, entry.len()));
        entries.put(FAMILY, entry_key(self.index), entry.freeze());
        let mut truncated = None;
        while self.bytes > self.bytes_max
            && let Some((index, bytes)) = self.entries.pop_front()
        {
            self.bytes -= bytes;
            truncated = Some(index);
        }
        if let Some(index) = truncated {
            entries.delete_range(FAMILY, entry_key(0), entry_key(index + 1));
        }
        (entries, data)
    }
}

/// Returns an entry's key in a store's format: region id, then log index.
fn entry_key(index: u64) -> Bytes {
    Bytes::from([1_u64.to_be_bytes(), index.to_be_bytes()].concat())
}

impl Target for Floor {
    fn name(&self) -> &'static str {
        NAME
    }

    /// Supports only writes, because in-process reads would not be comparable.
    fn supports(&self, workload: Workload) -> bool {
        matches!(workload, Workload::Put | Workload::BatchPut)
    }

    fn call(&self, _: usize, request: Request) -> BoxFuture<'_, CallResult> {
        async move {
            match request {
                Request::Put(key, value) => self.write(vec![(key, value)]).await,
                Request::BatchPut(records) => self.write(records).await,
                _ => Err("no reads".into()),
            }
        }
        .boxed()
    }

    /// Returns no processes, because this target runs inside the load generator.
    fn processes(&self) -> Vec<u32> {
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::join_all;
    use yadkv_engine::Operation;

    const SHARES: EngineSizes = EngineSizes {
        cache_bytes: 1 << 20,
        memtable_bytes: 1 << 20,
        segment_bytes: 1 << 20,
        kept_bytes: 1 << 20,
        background_rate: 64 << 20,
    };

    fn record(number: u8) -> Records {
        vec![(vec![number].into(), vec![number; 1000].into())]
    }

    #[tokio::test]
    async fn acknowledged_writes_are_in_all_three_logs() {
        let mut floor = Floor::start(SHARES).expect("three replicas");
        let one = |number: u8| floor.call(0, Request::BatchPut(record(number)));
        for answer in join_all((0..100).map(one)).await {
            assert_eq!(answer, Ok(Found::NOTHING));
        }
        let other = TempDir::new().expect("a folder");
        let folder = std::mem::replace(&mut floor._folder, other);
        drop(floor);
        for replica in 0..REPLICAS {
            let replica = folder.path().join(replica.to_string());
            let replica = Replica::open(&replica, SHARES).expect("closed before");
            let (mut index, mut found) = (0, Vec::new());
            loop {
                index += 1;
                match replica
                    .log
                    .get(FAMILY, &entry_key(index))
                    .expect("readable")
                {
                    Some(entry) => found.extend(entry.chunks(1001).map(|one| one[0])),
                    None => break,
                }
            }
            found.sort_unstable();
            assert_eq!(found, (0..100).collect::<Vec<u8>>());
        }
    }

    #[test]
    fn a_log_keeps_its_newest_entries_only() {
        let mut log = Log::new(3 * 1001);
        for number in 1..=10 {
            let (written, _) = oneshot::channel();
            let records = record(number);
            let (entries, data) = log.batches(&[Write { records, written }]);
            assert_eq!(data.operations().len(), 1);
            let truncated = entries.operations().iter().find_map(|one| match one {
                Operation::DeleteRange(_, _, end) => Some(end.clone()),
                _ => None,
            });
            let expected = u64::from(number)
                .checked_sub(3)
                .filter(|oldest| *oldest > 0);
            assert_eq!(truncated, expected.map(|oldest| entry_key(oldest + 1)));
        }
    }
}
