//! The bounded queue of a pool that has many more threads than the machine has cores.
//!
//! Such a pool needs its threads only while they wait for the disk. A channel would wake one for every job, in turn, so
//! each job would cost a context switch and run on cold CPU caches. This queue wakes one thread at a time, the one
//! that was busy last. Only when that thread gets a core and still leaves jobs behind does it wake the next.
//!
//! The jobs wait in an [`Admission`], and the connections also have [fair shares](yadkv_fair) of the threads. While a job within its connection's share is
//! queued, either no thread is idle or one is waking up. No such job therefore waits for a blocked thread while another one is free.

use crate::clock;
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::collections::BTreeMap;
use yadkv_fair::{Admission, Claim, ClientId, has_room};

pub struct JobQueue<T> {
    state: Mutex<State<T>>,
    /// One for each thread.
    wake_ups: Vec<Condvar>,
}

/// What a thread must do next.
#[derive(Debug, PartialEq, Eq)]
pub struct Turn<T> {
    /// The jobs that have waited too long.
    pub refused: Vec<T>,
    pub job: Option<T>,
}

struct State<T> {
    jobs: Admission<T>,
    /// The connection whose job each thread is running.
    running: Vec<Option<ClientId>>,
    /// The number of threads that each of those has.
    threads_of: BTreeMap<ClientId, usize>,
    /// The threads that wait, with the most recent one last.
    idle: Vec<usize>,
    /// The thread that has been woken, until it runs.
    waking: Option<usize>,
    is_closed: bool,
}

impl<T> State<T> {
    fn end_job(&mut self, thread: usize) {
        if let Some(client) = self.running[thread].take()
            && let Some(count) = self.threads_of.remove(&client).filter(|count| *count > 1)
        {
            self.threads_of.insert(client, count - 1);
        }
    }

    fn begin_job(&mut self, thread: usize) -> Option<T> {
        if self.jobs.is_empty() {
            return None;
        }
        let busy: usize = self.threads_of.values().sum();
        let free_afterwards = self.running.len() - busy - 1;
        // The last free thread goes only to a connection that has none. The store's own jobs belong to many.
        let (Claim { client, .. }, job) = self.jobs.pop(clock::moment(), |claim, _| {
            let client = claim.client;
            let own = self.threads_of.get(&client);
            client == ClientId::default() || own.is_none_or(|own| has_room(*own, free_afterwards))
        })?;
        self.running[thread] = Some(client);
        *self.threads_of.entry(client).or_default() += 1;
        Some(job)
    }
}

impl<T> JobQueue<T> {
    pub fn new(threads: usize, jobs_max: usize) -> Self {
        Self {
            state: Mutex::new(State {
                jobs: Admission::new(jobs_max),
                running: vec![None; threads],
                threads_of: BTreeMap::new(),
                idle: Vec::new(),
                waking: None,
                is_closed: false,
            }),
            wake_ups: (0..threads).map(|_| Condvar::new()).collect(),
        }
    }

    pub fn threads(&self) -> usize {
        self.wake_ups.len()
    }

    /// Returns the number of jobs that no thread has taken yet.
    pub fn waiting(&self) -> usize {
        self.state.lock().jobs.len()
    }

    /// Adds a job. Returns it if the queue is closed, or the last one of the greediest connection if it is full.
    pub fn push(&self, claim: Claim, job: T) -> Vec<T> {
        let mut state = self.state.lock();
        if state.is_closed {
            return vec![job];
        }
        state.jobs.push(claim, job);
        let refused = state.jobs.take_refused();
        self.wake_next(state);
        refused
    }

    /// Removes the jobs that have waited too long, in case all threads are stuck.
    pub fn expire(&self) -> Vec<T> {
        let mut state = self.state.lock();
        state.jobs.expire(clock::moment());
        state.jobs.take_refused()
    }

    /// Waits for a turn, and returns `None` once the queue is closed and has none for this thread. Each thread passes its own number.
    pub fn pop(&self, thread: usize) -> Option<Turn<T>> {
        let mut state = self.state.lock();
        state.end_job(thread);
        loop {
            let job = state.begin_job(thread);
            let refused = state.jobs.take_refused();
            if job.is_some() || !refused.is_empty() {
                self.wake_next(state);
                return Some(Turn { refused, job });
            }
            if state.is_closed {
                return None;
            }
            state.idle.push(thread);
            while state.waking != Some(thread) && !state.is_closed {
                self.wake_ups[thread].wait(&mut state);
            }
            state.waking = None;
        }
    }

    /// Refuses further jobs. The threads finish those that are queued.
    pub fn close(&self) {
        self.state.lock().is_closed = true;
        for wake_up in &self.wake_ups {
            wake_up.notify_one();
        }
    }

    fn wake_next(&self, mut state: MutexGuard<'_, State<T>>) {
        if state.jobs.is_empty() || state.waking.is_some() {
            return;
        }
        if let Some(thread) = state.idle.pop() {
            state.waking = Some(thread);
            drop(state);
            self.wake_ups[thread].notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;
    use std::thread;
    use std::time::Duration;
    use yadkv_proto::time::Moment;
    use yadkv_storage_core::request::urgency::Urgency;

    fn of(client: u64) -> Claim {
        Urgency::NONE.claim(ClientId(client), 1, Moment(0))
    }

    #[test]
    fn a_full_or_closed_queue_returns_the_job_and_keeps_the_others() {
        let queue = JobQueue::new(1, 2);
        let pop = || queue.pop(0).and_then(|turn| turn.job);
        let refused = [1, 2, 3].map(|job| queue.push(of(1), job));
        assert_eq!(refused, [vec![], vec![], vec![3]]);
        assert_eq!(pop(), Some(1));
        queue.close();
        assert_eq!(queue.push(of(1), 4), [4]);
        assert_eq!([pop(), pop()], [Some(2), None]);
    }

    #[test]
    fn a_thread_gets_the_overdue_jobs_to_refuse() {
        let queue = JobQueue::new(1, 10);
        let overdue = Claim {
            refuse_at: Moment(0),
            ..of(1)
        };
        queue.push(overdue, "overdue");
        queue.push(of(1), "in time");
        let turn = Turn {
            refused: vec!["overdue"],
            job: Some("in time"),
        };
        assert_eq!(queue.pop(0), Some(turn));
    }

    #[test]
    fn one_connection_gets_neither_all_threads_nor_the_whole_queue() {
        let queue = JobQueue::new(16, 100);
        (0..100).for_each(|_| assert!(queue.push(of(1), "greedy").is_empty()));
        let begin = |thread| queue.state.lock().begin_job(thread);
        assert_eq!((0..16).filter_map(begin).count(), 12);
        (0..12).for_each(|_| assert!(queue.push(of(1), "greedy").is_empty()));
        assert_eq!(queue.push(of(2), "light"), ["greedy"]);
        assert_eq!(begin(15), Some("light"));
    }

    #[test]
    fn jobs_that_block_get_a_thread_each() {
        const THREADS: usize = 16;
        let queue = &JobQueue::<mpsc::Receiver<()>>::new(THREADS, THREADS);
        let (started, starts) = mpsc::channel();
        let all_start = |_| {
            let mut releases = Vec::new();
            for _ in 0..THREADS {
                let (release, job) = mpsc::channel();
                releases.push(release);
                assert!(queue.push(of(0), job).is_empty());
            }
            (0..THREADS).all(|_| starts.recv_timeout(Duration::from_secs(30)).is_ok())
        };
        thread::scope(|scope| {
            for number in 0..THREADS {
                let started = &started;
                scope.spawn(move || {
                    while let Some(job) = queue.pop(number).and_then(|turn| turn.job) {
                        started.send(()).expect("the test waits");
                        job.recv().expect_err("the round ends");
                    }
                });
            }
            let have_started = (0..200).all(all_start);
            queue.close();
            assert!(have_started, "a job waits although a thread is idle");
        });
    }
}
