//! A workload in which transactions insert one shared key if it is absent, or delete it.
//! [`crate::check::unique_insert`] checks the results.
//!
//! It exercises errors that a store returns without going through the Raft log.

use super::ClientTask;
use crate::history::unique_insert::{Attempt, TxnOutcome};
use yadkv_client::{Transaction, TransactionError};

/// The contended key.
const KEY: &str = "k";

impl ClientTask {
    /// Runs until the workload is stopped.
    pub async fn unique_inserts(mut self) {
        let client = self.connect(|| self.runtime()).await.transactions();
        while !self.history.lock().stop {
            let transaction = client.begin().await.expect("begin sends no request");
            if let Ok(start) = transaction.start().await {
                let takes = self.random.chance(600);
                let start = start.version();
                let end = self.insert_or_delete(transaction, takes).await;
                let attempt = Attempt {
                    start,
                    is_insert: takes,
                    end,
                };
                crate::note!(
                    self.scheduler.lock(),
                    "client{} unique insert: {attempt:?}",
                    self.client
                );
                self.history.lock().inserts.push(attempt);
            }
            let pause = self.random.between(5, 80);
            self.sleep(pause).await;
        }
        self.history.lock().working -= 1;
    }

    async fn insert_or_delete(&self, transaction: Transaction, takes: bool) -> TxnOutcome {
        let written = if takes {
            transaction.insert(KEY, "taken")
        } else {
            transaction.delete(KEY)
        };
        let done = match written {
            Ok(()) => transaction.commit().await,
            Err(error) => Err(error),
        };
        match done {
            Ok(commit) => TxnOutcome::Committed(commit.version()),
            Err(TransactionError::AlreadyExists { .. }) => TxnOutcome::AlreadyExists,
            Err(TransactionError::Undetermined { .. }) => TxnOutcome::Unknown,
            // The bank workload checks that other errors are legitimate.
            Err(_) => TxnOutcome::Aborted,
        }
    }
}
