//! The bounded queue of a pool that has many more threads than the machine has cores.
//!
//! Such a pool needs its threads only while they wait for the disk. A channel would wake one for every job, in turn, so
//! each job would cost a context switch and run on cold CPU caches. This queue wakes one thread at a time, the one
//! that was busy last. Only when that thread gets a core and still leaves jobs behind does it wake the next.
//!
//! While a job is queued, either no thread is idle or one is waking up. No job therefore waits for a blocked thread
//! while another one is free.

use parking_lot::{Condvar, Mutex, MutexGuard};
use std::collections::VecDeque;

pub struct JobQueue<T> {
    state: Mutex<State<T>>,
    /// One for each thread.
    wake_ups: Vec<Condvar>,
    jobs_max: usize,
}

struct State<T> {
    jobs: VecDeque<T>,
    /// The threads that wait, with the most recent one last.
    idle: Vec<usize>,
    /// The thread that has been woken, until it runs.
    waking: Option<usize>,
    is_closed: bool,
}

impl<T> JobQueue<T> {
    pub fn new(threads: usize, jobs_max: usize) -> Self {
        Self {
            state: Mutex::new(State {
                jobs: VecDeque::new(),
                idle: Vec::new(),
                waking: None,
                is_closed: false,
            }),
            wake_ups: (0..threads).map(|_| Condvar::new()).collect(),
            jobs_max,
        }
    }

    pub fn threads(&self) -> usize {
        self.wake_ups.len()
    }

    /// Returns the number of jobs that no thread has taken yet.
    pub fn waiting(&self) -> usize {
        self.state.lock().jobs.len()
    }

    /// Adds a job, or returns it if the queue is full or closed.
    pub fn push(&self, job: T) -> Result<(), T> {
        let mut state = self.state.lock();
        if state.is_closed || state.jobs.len() >= self.jobs_max {
            return Err(job);
        }
        state.jobs.push_back(job);
        self.wake_next(state);
        Ok(())
    }

    /// Waits for a job, and returns `None` once the queue is closed and empty. Each thread passes its own number.
    pub fn pop(&self, thread: usize) -> Option<T> {
        let mut state = self.state.lock();
        loop {
            if let Some(job) = state.jobs.pop_front() {
                self.wake_next(state);
                return Some(job);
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

    #[test]
    fn a_full_or_closed_queue_returns_the_job_and_keeps_the_others() {
        let queue = JobQueue::new(1, 2);
        assert_eq!(
            [1, 2, 3].map(|job| queue.push(job)),
            [Ok(()), Ok(()), Err(3)]
        );
        assert_eq!(queue.pop(0), Some(1));
        queue.close();
        assert_eq!(queue.push(4), Err(4));
        assert_eq!([queue.pop(0), queue.pop(0)], [Some(2), None]);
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
                assert!(queue.push(job).is_ok());
            }
            (0..THREADS).all(|_| starts.recv_timeout(Duration::from_secs(30)).is_ok())
        };
        thread::scope(|scope| {
            for number in 0..THREADS {
                let started = &started;
                scope.spawn(move || {
                    while let Some(job) = queue.pop(number) {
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
