//! `slow-disk 1ms PROGRAM…`: runs a program, and all that it starts, on a disk whose every sync takes longer by that time.
//!
//! *Place*: before anything that is measured, ours or not: how much a disk matters differs from machine to machine.
//!
//! *Life of a sync*: the program calls `fsync` or `fdatasync` → the kernel asks here first → after the time it may go on. All other
//! calls go to the kernel as always, and syncs of several threads wait side by side.
//!
//! *Why not strace, which can delay calls as well*: it slows down what it watches by a factor of two to three.
//!
//! *Limits*: on busy cores a sync takes longer than is asked for, by the time until the threads here and its caller run again: 1.5 ms
//! for 1 ms beside 256 clients on two. Writes that sync by themselves (`O_DSYNC`) are not seen.
//! Linux from 5.5 on; what is run gets no new privileges.
//!
//! *Source*: seccomp_unotify(2).
#![cfg(target_os = "linux")]
#![allow(unsafe_code)] // The kernel's interface for this has no safe wrapper.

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
    "usage: slow-disk TIME PROGRAM [ARGUMENT…], for example: slow-disk 1ms yadkv bench";

fn main() -> ExitCode {
    let mut words = std::env::args_os().skip(1);
    let time = words.next().and_then(|word| word.into_string().ok());
    let time = time.and_then(|word| humantime::parse_duration(&word).ok());
    let (Some(time), Some(program)) = (time, words.next()) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    match run(time, Command::new(program).args(words)) {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            eprintln!("slow-disk: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the program; its exit code.
fn run(time: Duration, command: &mut Command) -> Result<u8> {
    // The filter is of this thread and of what it starts: those that answer must not wait for themselves.
    let (tell, told) = channel::<Arc<OwnedFd>>();
    thread::spawn(move || {
        if let Ok(calls) = told.recv() {
            delay(&calls, time);
        }
    });
    // Whoever answers has to be there before the first call waits.
    let _ = tell.send(Arc::new(filter()?));
    let status = command.status()?;
    let signal = status.signal().map(|signal| 128 + signal);
    let code = status.code().or(signal).unwrap_or(1);
    Ok(u8::try_from(code).unwrap_or(1))
}

/// Has the kernel ask before this thread, or whatever it starts, syncs.
fn filter() -> Result<OwnedFd> {
    const NUMBER_OF_CALL: c_uint = 0;
    let load = (
        libc::BPF_LD | libc::BPF_W | libc::BPF_ABS,
        0,
        0,
        NUMBER_OF_CALL,
    );
    let is = |call: c_long, skips| {
        (
            libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K,
            skips,
            0,
            call as c_uint,
        )
    };
    let end = |what| (libc::BPF_RET | libc::BPF_K, 0, 0, what);
    let steps = [
        load,
        is(libc::SYS_fsync, 2),
        is(libc::SYS_fdatasync, 1),
        end(libc::SECCOMP_RET_ALLOW),
        end(libc::SECCOMP_RET_USER_NOTIF),
    ];
    let mut steps = steps.map(|(code, jt, jf, k)| sock_filter {
        code: code as u16,
        jt,
        jf,
        k,
    });
    let program = libc::sock_fprog {
        len: steps.len() as u16,
        filter: steps.as_mut_ptr(),
    };
    // SAFETY: the numbers are those of prctl(2).
    check(unsafe { libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) }.into())?;
    // SAFETY: the program lives until the call returns, and has as many steps as it says.
    let listener = check(unsafe {
        libc::syscall(
            libc::SYS_seccomp,
            libc::SECCOMP_SET_MODE_FILTER,
            libc::SECCOMP_FILTER_FLAG_NEW_LISTENER,
            &raw const program,
        )
    })?;
    // SAFETY: the kernel has just made it, and nobody else knows it.
    Ok(unsafe { OwnedFd::from_raw_fd(listener as c_int) })
}

fn check(returned: c_long) -> Result<c_long> {
    match returned {
        -1 => Err(Error::last_os_error()),
        value => Ok(value),
    }
}

/// Lets each call go on after the time, until no program is left.
fn delay(calls: &Arc<OwnedFd>, time: Duration) {
    let (wait, waiting) = channel();
    let answers = calls.clone();
    thread::spawn(move || answer(&answers, &waiting));
    take(calls, &wait, time);
}

fn take(calls: &OwnedFd, wait: &Sender<(u64, Instant)>, time: Duration) {
    loop {
        // SAFETY: all zeros are a value of it, and the kernel wants them.
        let mut call: seccomp_notif = unsafe { std::mem::zeroed() };
        // SAFETY: the kernel writes one notification into it.
        let taken = unsafe {
            libc::ioctl(
                calls.as_raw_fd(),
                libc::SECCOMP_IOCTL_NOTIF_RECV,
                &raw mut call,
            )
        };
        match check(taken.into()) {
            Ok(_) if wait.send((call.id, Instant::now() + time)).is_ok() => {}
            // Whoever has called is gone.
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::EINTR)) => {}
            _ => return,
        }
    }
}

/// All wait equally long, so the first is the next.
fn answer(calls: &OwnedFd, waiting: &Receiver<(u64, Instant)>) {
    for (id, due) in waiting {
        thread::sleep(due.saturating_duration_since(Instant::now()));
        let mut goes_on = seccomp_notif_resp {
            id,
            val: 0,
            error: 0,
            flags: libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32,
        };
        // SAFETY: the kernel reads one answer. That its caller is gone is no error.
        unsafe {
            libc::ioctl(
                calls.as_raw_fd(),
                libc::SECCOMP_IOCTL_NOTIF_SEND,
                &raw mut goes_on,
            )
        };
    }
}
