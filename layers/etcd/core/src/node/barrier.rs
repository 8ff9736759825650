//! Finds out how far the log has come, once for all reads that wait.
//!
//! Barriers are numbered as they begin. A read must not use one that has begun before it arrived:
//!
//! 1. Barrier 7 reads the head at position 40.
//! 2. Another front commits and acknowledges position 42.
//! 3. A read arrives. It has to see 42, so it waits for barrier 8, even if the response to 7 is still on its way.

use crate::error::Fatal;
use crate::ids::Position;
use crate::log::{Log, LogError};
use crate::state::State;
use crate::tasks::until;
use event_listener::Event;
use parking_lot::{Mutex, RwLock};
use yadkv_client::runtime::Runtime;
use yadkv_planted::{self as planted, Planted};
use yadkv_proto::backoff::Backoff;

/// The number of a barrier.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(u64);

#[derive(Default)]
pub(super) struct Barriers {
    progress: Mutex<Progress>,
    asked: Event,
    ended: Event,
}

#[derive(Default)]
struct Progress {
    begun: Ticket,
    /// The highest barrier for which a read has waited.
    wanted: Ticket,
    /// The highest barrier that has ended, and the position that it has found.
    ended: Ticket,
    position: Position,
}

impl Barriers {
    /// Returns a position at or after every batch that was committed before the call.
    pub(super) async fn pass(&self) -> Position {
        let ticket = {
            let mut progress = self.progress.lock();
            let is_running = progress.begun > progress.ended;
            progress.wanted = if is_running && planted::is(Planted::EtcdBarrierJoined) {
                progress.begun
            } else {
                Ticket(progress.begun.0 + 1)
            };
            progress.wanted
        };
        self.asked.notify(1);
        until(&self.ended, || {
            let progress = self.progress.lock();
            (progress.ended >= ticket).then_some(progress.position)
        })
        .await
    }

    /// Begins a barrier. It must be called before the request that finds the last head, which is either a read of the
    /// head or a commit of the leader.
    pub(super) fn begin(&self) -> Ticket {
        let mut progress = self.progress.lock();
        progress.begun.0 += 1;
        progress.begun
    }

    pub(super) fn end(&self, ticket: Ticket, position: Position) {
        let mut progress = self.progress.lock();
        // The leader's commits and the reads of the head overlap, and can end in any order. A later barrier also serves
        // the reads that wait for an earlier one.
        if ticket > progress.ended {
            progress.ended = ticket;
            progress.position = position;
            drop(progress);
            self.ended.notify(usize::MAX);
        }
    }

    /// Reads the head whenever a read waits.
    pub(super) async fn serve(
        &self,
        runtime: &dyn Runtime,
        log: &Log,
        state: &RwLock<State>,
    ) -> Fatal {
        let mut backoff = Backoff::USUAL;
        loop {
            until(&self.asked, || {
                let progress = self.progress.lock();
                (progress.wanted > progress.ended).then_some(())
            })
            .await;
            let ticket = self.begin();
            // This is taken before the read. A batch that is applied during it could be newer than the head that it
            // finds, which would look like a restore.
            let applied = state.read().head.key;
            match log.last_head().await {
                // Only a restore takes the log back, or gives a position to another term.
                Ok(head) if head.position <= applied.position && head != applied => {
                    return Fatal::RolledBack;
                }
                Ok(head) => {
                    backoff.reset();
                    self.end(ticket, head.position);
                }
                Err(LogError::Fatal(fatal)) => return fatal,
                Err(LogError::Stores(error)) => {
                    tracing::warn!(%error, "cannot read the head of the log: linearizable reads wait");
                    runtime.sleep(backoff.delay(runtime.random())).await;
                }
            }
        }
    }
}
