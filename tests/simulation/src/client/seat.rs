//! Clients that take a seat which must be free, and leave it again, in transactions.
//!
//! *Place*: [`crate::run`] starts it beside the transfers; [`crate::check::seats`] judges what it notes. Its refusals are what
//! stores tell without writing anything.
//!
//! *Next stop*: [`super::work`].

use super::work::Work;
use crate::check::seats::{Attempt, End};
use yadkv_client::{Transaction, TransactionError};

/// The key that all of them want.
const SEAT: &str = "k";

impl Work {
    /// Comes and goes until the history says stop.
    pub async fn seats(mut self) {
        let client = self.connect(|| self.runtime()).await.transactions();
        while !self.history.lock().stop {
            let transaction = client.begin().await.expect("nobody is asked yet");
            if let Ok(start) = transaction.start().await {
                let takes = self.random.chance(600);
                let start = start.version();
                let end = self.change_seat(transaction, takes).await;
                let attempt = Attempt { start, takes, end };
                crate::note!(
                    self.scheduler.lock(),
                    "client{} seat: {attempt:?}",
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
            // Whether others fail as they may is seen by those who move money.
            Err(_) => End::Nothing,
        }
    }
}
