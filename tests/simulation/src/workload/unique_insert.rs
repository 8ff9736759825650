//! A workload in which transactions insert one shared key if it is absent, or delete it.
//! [`crate::check::unique_insert`] checks the results.
//!
//! It exercises errors that a store returns without going through the Raft log.

use super::Work;
use crate::history::unique_insert::{Attempt, End};
use yadkv_client::{Transaction, TransactionError};

/// The contended key.
const SEAT: &str = "k";

impl Work {
    /// Runs until the workload is stopped.
    pub async fn seats(mut self) {
        let client = self.connect(|| self.runtime()).await.transactions();
        while !self.history.lock().stop {
            let transaction = client.begin().await.expect("begin sends no request");
            if let Ok(start) = transaction.start().await {
                let takes = self.random.chance(600);
                let start = start.version();
                let end = self.change_seat(transaction, takes).await;
                let attempt = Attempt { start, takes, end };
                crate::note!(
                    self.scheduler.lock(),
                    "client{} unique insert: {attempt:?}",
                    self.client
                );
                self.history.lock().seats.push(attempt);
            }
            let pause = self.random.between(5, 80);
            self.sleep(pause).await;
        }
        self.history.lock().working -= 1;
    }

    async fn change_seat(&self, transaction: Transaction, takes: bool) -> End {
        let written = match takes {
            true => transaction.insert(SEAT, "taken"),
            false => transaction.delete(SEAT),
        };
        let done = match written {
            Ok(()) => transaction.commit().await,
            Err(error) => Err(error),
        };
        match done {
            Ok(commit) => End::Committed(commit.version()),
            Err(TransactionError::AlreadyExists { .. }) => End::Taken,
            Err(TransactionError::Undetermined { .. }) => End::Unknown,
            // The bank workload checks that other errors are legitimate.
            Err(_) => End::Nothing,
        }
    }
}
