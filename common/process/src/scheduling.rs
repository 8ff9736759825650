//! Puts a store's threads under the kernel's `SCHED_BATCH` policy; see sched(7).
//!
//! Under the default policy, a woken thread may preempt the thread that woke it. On a saturated
//! machine every hand-off then costs a context switch for very little work. With `SCHED_BATCH` the
//! running thread continues, so work accumulates into larger Raft entries and fewer writes. Batch
//! threads start just as quickly on an idle core, but wait longer if other programs occupy all
//! cores.
//!
//! Threads that already have a non-default policy keep it. If the change is not permitted, the
//! store runs without it. The policy survives `exec`, so a store that restarts itself keeps it.

use std::fs;
use std::io;

/// The threads of this process.
const THREADS: &str = "/proc/self/task";

/// Applies the batch policy to all existing threads, from which new threads inherit it. After an
/// error some threads may be unchanged.
pub fn batch() -> io::Result<()> {
    for thread in fs::read_dir(THREADS)? {
        let name = thread?.file_name();
        let number = name.to_str().and_then(|name| name.parse().ok());
        let number = number.ok_or(io::ErrorKind::InvalidData)?;
        if policy(number) != libc::SCHED_OTHER {
            continue;
        }
        match set_policy(number, libc::SCHED_BATCH) {
            // The thread has exited in the meantime.
            Err(error) if error.raw_os_error() == Some(libc::ESRCH) => {}
            set => set?,
        }
    }
    Ok(())
}

/// Returns the policy of a thread, or a negative value if it has exited. Id 0 means the calling
/// thread.
#[allow(unsafe_code)]
fn policy(thread: libc::pid_t) -> libc::c_int {
    // SAFETY: The call takes no pointers.
    unsafe { libc::sched_getscheduler(thread) }
}

#[allow(unsafe_code)]
fn set_policy(thread: libc::pid_t, policy: libc::c_int) -> io::Result<()> {
    // SAFETY: The struct holds only integers, so all zeros is valid. Non-real-time policies require
    // priority 0.
    let parameters: libc::sched_param = unsafe { std::mem::zeroed() };
    // SAFETY: `parameters` outlives the call.
    match unsafe { libc::sched_setscheduler(thread, policy, &raw const parameters) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Barrier;
    use std::thread;

    const ITSELF: libc::pid_t = 0;

    #[test]
    fn only_default_policy_threads_and_their_children_change() {
        let (begun, done) = (Barrier::new(3), Barrier::new(3));
        thread::scope(|scope| {
            let usual = scope.spawn(|| {
                let before = set_policy(ITSELF, libc::SCHED_OTHER).is_ok();
                begun.wait();
                done.wait();
                let later = thread::spawn(|| policy(ITSELF)).join();
                (
                    before,
                    policy(ITSELF),
                    later.expect("the thread does not panic"),
                )
            });
            let idle = scope.spawn(|| {
                let before = set_policy(ITSELF, libc::SCHED_IDLE).is_ok();
                begun.wait();
                done.wait();
                (before, policy(ITSELF))
            });
            begun.wait();
            let set = batch();
            done.wait();
            set.expect("SCHED_BATCH needs no privileges");
            let usual = usual.join().expect("the thread does not panic");
            assert_eq!(usual, (true, libc::SCHED_BATCH, libc::SCHED_BATCH));
            assert_eq!(idle.join().ok(), Some((true, libc::SCHED_IDLE)));
        });
    }
}
