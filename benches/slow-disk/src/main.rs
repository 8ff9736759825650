//! `slow-disk 1ms PROGRAM…` runs a program and its descendants with added fsync latency, so that
//! benchmarks of any system can emulate a slower disk. With `--reads` it delays `pread` instead, with which RocksDB
//! reads its files, and `io_uring_enter`, with which a scan reads several at once. That includes reads which the page
//! cache serves.
//!
//! A seccomp filter suspends each `fsync` and `fdatasync` and notifies this process, which lets the
//! call continue after the delay; see seccomp_unotify(2). Concurrent syncs wait in parallel, and
//! other system calls are unaffected. strace can also delay calls, but it slows the traced program
//! down too much.
//!
//! On busy cores, scheduling adds to the requested delay. Writes with `O_DSYNC` are not delayed.
//! The tool needs Linux 5.5 or later, and the program runs with `no_new_privs`.
#![cfg(target_os = "linux")]
#![allow(unsafe_code)] // Seccomp notifications have no safe wrapper.

use libc::{c_int, c_long, c_uint, seccomp_notif, seccomp_notif_resp, sock_filter};
use std::io::{Error, Result};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

const USAGE: &str =
    "usage: slow-disk [--reads] TIME PROGRAM [ARGUMENT…], for example: slow-disk 1ms yadkv bench";

fn main() -> ExitCode {
    let mut words = std::env::args_os().skip(1).peekable();
    let delayed: &[c_long] = if words.next_if(|word| word == "--reads").is_some() {
        &[libc::SYS_pread64, libc::SYS_io_uring_enter]
    } else {
        &[libc::SYS_fsync, libc::SYS_fdatasync]
    };
    let time = words.next().and_then(|word| word.into_string().ok());
    let time = time.and_then(|word| humantime::parse_duration(&word).ok());
    let (Some(time), Some(program)) = (time, words.next()) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    match run(delayed, time, Command::new(&program).args(words)) {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            eprintln!("slow-disk: cannot run {}: {error}", program.display());
            ExitCode::FAILURE
        }
    }
}

/// Runs the program and returns its exit code.
fn run(delayed: &[c_long], time: Duration, command: &mut Command) -> Result<u8> {
    // Spawn the supervisor before installing the filter, so that it does not inherit the filter and
    // wait for itself.
    let (sender, receiver) = channel::<Arc<OwnedFd>>();
    thread::spawn(move || {
        if let Ok(calls) = receiver.recv() {
            delay(&calls, time);
        }
    });
    // The supervisor must have the listener before the program's first sync.
    let _ = sender.send(Arc::new(filter(delayed)?));
    let status = command.status()?;
    let signal = status.signal().map(|signal| 128 + signal);
    let code = status.code().or(signal).unwrap_or(1);
    Ok(u8::try_from(code).unwrap_or(1))
}

/// Installs the seccomp filter on this thread and its future children, and returns the notification
/// listener.
fn filter(delayed: &[c_long]) -> Result<OwnedFd> {
    const NUMBER_OF_CALL: c_uint = 0;
    let load = (
        libc::BPF_LD | libc::BPF_W | libc::BPF_ABS,
        0,
        0,
        NUMBER_OF_CALL,
    );
    let is = |call: c_long| {
        (
            libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K,
            0,
            1,
            call as c_uint,
        )
    };
    let end = |what| (libc::BPF_RET | libc::BPF_K, 0, 0, what);
    let mut steps = vec![load];
    for call in delayed {
        // Any other call skips the notification.
        steps.extend([is(*call), end(libc::SECCOMP_RET_USER_NOTIF)]);
    }
    steps.push(end(libc::SECCOMP_RET_ALLOW));
    let mut steps = Vec::from_iter(steps.into_iter().map(|(code, jt, jf, k)| sock_filter {
        code: code as u16,
        jt,
        jf,
        k,
    }));
    let program = libc::sock_fprog {
        len: steps.len() as u16,
        filter: steps.as_mut_ptr(),
    };
    // SAFETY: These are the integer arguments that prctl(2) specifies.
    check(unsafe { libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) }.into())?;
    // SAFETY: `program` and its instructions outlive the call, and `len` is their count.
    let listener = check(unsafe {
        libc::syscall(
            libc::SYS_seccomp,
            libc::SECCOMP_SET_MODE_FILTER,
            libc::SECCOMP_FILTER_FLAG_NEW_LISTENER,
            &raw const program,
        )
    })?;
    // SAFETY: The kernel has just created the descriptor, and nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(listener as c_int) })
}

fn check(returned: c_long) -> Result<c_long> {
    match returned {
        -1 => Err(Error::last_os_error()),
        value => Ok(value),
    }
}

/// Delays every intercepted call by `time`, until no filtered process is left.
fn delay(calls: &Arc<OwnedFd>, time: Duration) {
    let (wait, waiting) = channel();
    let answers = calls.clone();
    thread::spawn(move || resume_calls(&answers, &waiting));
    receive_calls(calls, &wait, time);
}

fn receive_calls(calls: &OwnedFd, wait: &Sender<(u64, Instant)>, time: Duration) {
    loop {
        // SAFETY: All zeros is a valid `seccomp_notif`, and the kernel requires a zeroed buffer.
        let mut call: seccomp_notif = unsafe { std::mem::zeroed() };
        // SAFETY: The kernel writes one notification to `call`.
        let taken = unsafe {
            libc::ioctl(
                calls.as_raw_fd(),
                libc::SECCOMP_IOCTL_NOTIF_RECV,
                &raw mut call,
            )
        };
        match check(taken.into()) {
            Ok(_) if wait.send((call.id, Instant::now() + time)).is_ok() => {}
            // The caller has exited, or a signal interrupted the wait.
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::EINTR)) => {}
            _ => return,
        }
    }
}

/// Resumes each call when it is due. All have the same delay, so the queue is in deadline order.
fn resume_calls(calls: &OwnedFd, waiting: &Receiver<(u64, Instant)>) {
    for (id, due) in waiting {
        thread::sleep(due.saturating_duration_since(Instant::now()));
        let mut response = seccomp_notif_resp {
            id,
            val: 0,
            error: 0,
            flags: libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32,
        };
        // SAFETY: The kernel reads one response. The call fails harmlessly if the caller has
        // exited.
        unsafe {
            libc::ioctl(
                calls.as_raw_fd(),
                libc::SECCOMP_IOCTL_NOTIF_SEND,
                &raw mut response,
            )
        };
    }
}
