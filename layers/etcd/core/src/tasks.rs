//! Small tools for tasks that run on the SDK's runtime.

use event_listener::Event;
use futures::FutureExt;
use futures::future::{Either, select};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;
use yadkv_client::runtime::Runtime;

/// Returns the result of whichever future ends first, and prefers the first one.
pub(crate) fn race<T>(
    first: impl Future<Output = T>,
    second: impl Future<Output = T>,
) -> impl Future<Output = T> {
    // An `async fn` would hold each future twice, and nested races would overflow the stack.
    select(Box::pin(first), Box::pin(second)).map(|ended| ended.factor_first().0)
}

/// Returns `None` if `work` takes longer than `limit`. No timer is started for work that is ready at once.
pub(crate) async fn within<T>(
    runtime: &dyn Runtime,
    limit: Duration,
    work: impl Future<Output = T>,
) -> Option<T> {
    let timeout = async { runtime.sleep(limit).await };
    match select(pin!(work), pin!(timeout)).await {
        Either::Left((done, _)) => Some(done),
        Either::Right(_) => None,
    }
}

/// Waits until `check` returns a value. Whoever changes what it looks at must notify `event` afterwards.
pub(crate) async fn until<T>(event: &Event, mut check: impl FnMut() -> Option<T>) -> T {
    loop {
        if let Some(value) = check() {
            return value;
        }
        let listener = event.listen();
        // The change may have happened before the listener existed.
        if let Some(value) = check() {
            return value;
        }
        listener.await;
    }
}

/// Lets other tasks run between the steps of a long computation.
pub(crate) async fn yield_now() {
    let mut has_yielded = false;
    std::future::poll_fn(|context| {
        if has_yielded {
            return Poll::Ready(());
        }
        has_yielded = true;
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
