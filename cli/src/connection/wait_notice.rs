//! Tells the user what a slow command is waiting for.

use crate::output::notice;
use std::fmt::Display;
use std::io::IsTerminal;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use yadkv_client::observer::Observer;

const NOTICE_DELAY: Duration = Duration::from_secs(1);

/// Awaits `work`, and prints a notice if it is slow and standard error is a terminal.
pub(crate) async fn with_notice<T>(what: impl Display, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    match tokio::time::timeout(NOTICE_DELAY, &mut work).await {
        Ok(done) => return done,
        Err(_) if std::io::stderr().is_terminal() => notice!("yadkv: waiting for {what}"),
        Err(_) => {}
    }
    work.await
}

/// Says once which lock a command is waiting for. A script's log gets that too, because the wait can last 20 s.
#[derive(Debug, Default)]
pub(crate) struct LockNotice(AtomicBool);

impl Observer for LockNotice {
    fn blocked(&self, _: &'static str, waited: Duration, reason: &str) {
        if waited >= NOTICE_DELAY && !self.0.swap(true, Ordering::Relaxed) {
            notice!("yadkv: waiting, because {reason}; `yadkv ctl locks` lists the locks");
        }
    }

    fn called(&self, _: &'static str, _: Duration) {}

    fn attempt_failed(&self, _: &'static str) {}

    fn gave_up(&self, _: &'static str) {}

    fn requested(&self, _: &'static str, _: Duration, _: Option<&'static str>) {}
}
