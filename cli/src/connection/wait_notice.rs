//! Tells an interactive user what a slow command is waiting for.

use std::fmt::Display;
use std::io::IsTerminal;
use std::pin::pin;
use std::time::Duration;

const NOTICE_DELAY: Duration = Duration::from_secs(1);

/// Awaits `work`, and prints a notice if it is slow and standard error is a terminal.
pub(crate) async fn with_notice<T>(what: impl Display, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    match tokio::time::timeout(NOTICE_DELAY, &mut work).await {
        Ok(done) => return done,
        Err(_) if std::io::stderr().is_terminal() => eprintln!("yadkv: waiting for {what}"),
        Err(_) => {}
    }
    work.await
}
