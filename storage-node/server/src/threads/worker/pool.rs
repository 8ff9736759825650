//! Decides how many threads run the store's Raft workers.
//!
//! The workers of one thread share each log write, fsync and socket write, so spreading a light load over many threads
//! multiplies its cost. All workers therefore start on thread 0. A busy thread hands half of them to an idle one, and a
//! thread whose load fits into another one's hands all of them over.

use crossbeam::channel::{Receiver, Sender, bounded};
use parking_lot::Mutex;

/// The share of a core from which a thread splits its workers. Above it, requests begin to queue for the thread.
const SPLIT_LOAD: f64 = 0.5;
/// The highest joint load of two threads that become one. The distance to the above prevents oscillation.
const JOIN_LOAD: f64 = 0.35;

/// `T` is a worker.
pub struct WorkerPool<T> {
    threads: Mutex<Vec<ThreadState>>,
    /// Each has room for all workers, so a handover never blocks.
    arrivals: Vec<(Sender<T>, Receiver<T>)>,
    /// For tests of real processes: every thread hands workers over whenever it can.
    is_restless: bool,
}

#[derive(Clone, Copy, Default)]
struct ThreadState {
    /// This includes those on their way to it.
    workers: usize,
    load: f64,
}

impl<T> WorkerPool<T> {
    /// Creates a pool with as many threads as workers.
    pub fn new(workers: Vec<T>, is_restless: bool) -> Self {
        let count = workers.len();
        let pool = Self {
            threads: Mutex::new(vec![ThreadState::default(); count]),
            arrivals: (0..count).map(|_| bounded(count)).collect(),
            is_restless,
        };
        pool.hand_over(&mut pool.threads.lock(), 0, workers);
        pool
    }

    /// Returns the channel on which a thread gets workers.
    pub(super) fn arrivals(&self, thread: usize) -> &Receiver<T> {
        &self.arrivals[thread].1
    }

    /// Takes a thread's recent share of a core, and removes the workers that another thread should run.
    pub(super) fn balance(&self, thread: usize, load: f64, workers: &mut Vec<T>) {
        let mut threads = self.threads.lock();
        threads[thread].load = load;
        let idle = threads.iter().position(|other| other.workers == 0);
        let has_room = |other: &ThreadState| {
            other.workers > 0 && (other.load + load <= JOIN_LOAD || self.is_restless)
        };
        let (to, kept, moved_load) = if let Some(idle) = idle
            && workers.len() > 1
            && (load >= SPLIT_LOAD || self.is_restless)
        {
            // Until it has measured its load, the new thread must not look like one that has room.
            (idle, workers.len() / 2, load)
        } else if let Some(lower) = threads[..thread].iter().position(has_room)
            && !workers.is_empty()
        {
            (lower, 0, threads[lower].load + load)
        } else {
            return;
        };
        let moved = workers.split_off(kept);
        threads[thread].workers -= moved.len();
        threads[to].load = moved_load;
        self.hand_over(&mut threads, to, moved);
    }

    fn hand_over(&self, threads: &mut [ThreadState], to: usize, workers: Vec<T>) {
        threads[to].workers += workers.len();
        for worker in workers {
            let sent = self.arrivals[to].0.try_send(worker);
            assert!(sent.is_ok(), "the channel has room for all workers");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets each thread balance ten times while the workers have these loads, and returns the workers of the threads
    /// that have any.
    fn settle(
        pool: &WorkerPool<usize>,
        hosted: &mut [Vec<usize>],
        loads: [f64; 8],
    ) -> Vec<Vec<usize>> {
        for thread in (0..8).cycle().take(80) {
            let workers = &mut hosted[thread];
            workers.extend(pool.arrivals(thread).try_iter());
            let load: f64 = workers.iter().map(|worker| loads[*worker]).sum();
            pool.balance(thread, load.min(1.0), workers);
            workers.sort_unstable();
        }
        hosted
            .iter()
            .filter(|workers| !workers.is_empty())
            .cloned()
            .collect()
    }

    #[test]
    fn the_number_of_threads_follows_the_load() {
        let pool = WorkerPool::new((0..8).collect(), false);
        let mut hosted = vec![Vec::new(); 8];
        for (load, threads) in [(0.05, 1), (0.1, 2), (0.9, 8), (0.2, 8), (0.1, 3), (0.01, 1)] {
            let busy = settle(&pool, &mut hosted, [load; 8]);
            assert_eq!(busy.len(), threads, "at {load}: {busy:?}");
            assert_eq!(busy.concat().len(), 8);
        }
    }

    #[test]
    fn a_hot_worker_gets_a_thread_of_its_own() {
        let pool = WorkerPool::new((0..8).collect(), false);
        let mut loads = [0.01; 8];
        loads[5] = 0.9;
        let busy = settle(&pool, &mut vec![Vec::new(); 8], loads);
        assert!(busy.len() == 2 && busy.contains(&vec![5]), "{busy:?}");
    }
}
