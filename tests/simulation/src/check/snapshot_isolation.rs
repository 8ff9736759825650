//! Checks the bank workload for snapshot isolation, using the timestamps that clients know.
//!
//! - A read returns the latest version committed at or before its `start_ts`, and nothing that was
//!   rolled back.
//! - Of two transactions that write the same key, the later one started after the earlier one
//!   committed.
//! - A transaction that starts after a commit was acknowledged has a `start_ts` no lower than that
//!   `commit_ts`.
//! - The total balance is constant.
//! - Each account has as many versions as there are committed transactions that wrote it.
//!
//! A write with an unknown outcome may be read, but takes no part in the ordering checks.

use crate::history::bank::{Balance, Bank, INITIAL_BALANCE, Transaction, TxnOutcome};
use std::collections::BTreeMap;

/// Returns an error for the first violation.
pub fn check(bank: &Bank, accounts: usize) -> Result<(), String> {
    let mut written: BTreeMap<usize, Vec<(u64, usize)>> = BTreeMap::new();
    for (number, one) in bank.transactions.iter().enumerate() {
        if let TxnOutcome::Committed(commit) = one.end {
            for account in &one.writes {
                written.entry(*account).or_default().push((commit, number));
            }
        }
    }
    for (account, commits) in &mut written {
        commits.sort_unstable();
        for two in commits.windows(2) {
            let ((ended, earlier), (_, later)) = (two[0], two[1]);
            if bank.transactions[later].start < ended {
                return Err(format!(
                    "lost update of account {account}: transaction {later} began before {earlier} committed at {ended}"
                ));
            }
        }
    }
    for (number, one) in bank.transactions.iter().enumerate() {
        if one.start < one.acknowledged_ts {
            return Err(format!(
                "transaction {number} began at {}, after an acknowledged commit at {}",
                one.start, one.acknowledged_ts
            ));
        }
        for (account, found) in &one.reads {
            let commits = written.get(account).map_or(&[][..], |commits| commits);
            read(bank, (number, one), *account, *found, commits)?;
        }
        let total: i64 = one.reads.iter().map(|(_, balance)| balance.amount).sum();
        if one.reads.len() == accounts && total != INITIAL_BALANCE * accounts as i64 {
            return Err(format!(
                "transaction {number} finds {total} in total: {one:?}"
            ));
        }
    }
    Ok(())
}

/// Checks that the final versions account for every committed write.
pub fn count(bank: &Bank, found: &[(usize, Balance)]) -> Result<(), String> {
    for (account, balance) in found {
        let written = |end: fn(&TxnOutcome) -> bool| {
            let writers = bank.transactions.iter();
            let writers = writers.filter(|one| end(&one.end) && one.writes.contains(account));
            writers.count() as u64
        };
        let committed = written(|end| matches!(end, TxnOutcome::Committed(_)));
        let unknown = written(|end| *end == TxnOutcome::Unknown);
        if !(committed..=committed + unknown).contains(&balance.times) {
            return Err(format!(
                "account {account} was written {} times, by {committed} committed transactions \
                 and {unknown} with unknown outcome",
                balance.times
            ));
        }
    }
    Ok(())
}

/// Checks one read.
fn read(
    bank: &Bank,
    (number, reader): (usize, &Transaction),
    account: usize,
    found: Balance,
    commits: &[(u64, usize)],
) -> Result<(), String> {
    let at = reader.start;
    let writer = found.writer.and_then(|by| bank.transactions.get(by));
    let since = match (found.writer, writer.map(|writer| writer.end)) {
        (None, _) => 0,
        (Some(_), Some(TxnOutcome::Committed(commit))) if commit <= at => commit,
        // The writer's `commit_ts` is unknown.
        (Some(_), Some(TxnOutcome::Unknown)) => return Ok(()),
        (Some(by), end) => {
            return Err(format!(
                "transaction {number} reads at {at} what {by} has written to account {account}, whose outcome is: {end:?}"
            ));
        }
    };
    let newer = commits
        .iter()
        .find(|(commit, _)| *commit > since && *commit <= at);
    match newer {
        Some((commit, by)) => Err(format!(
            "transaction {number} reads at {at} account {account} as of {since}, although {by} wrote it at {commit}"
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn transaction(start: u64, end: TxnOutcome) -> Transaction {
        Transaction {
            start,
            acknowledged_ts: 0,
            reads: Vec::new(),
            writes: vec![0],
            end,
        }
    }

    fn reads(start: u64, by: Option<usize>) -> Transaction {
        Transaction {
            reads: vec![(
                0,
                Balance {
                    amount: INITIAL_BALANCE,
                    writer: by,
                    times: 0,
                },
            )],
            writes: Vec::new(),
            ..transaction(start, TxnOutcome::Committed(start))
        }
    }

    fn verdict(transactions: Vec<Transaction>) -> String {
        let bank = Bank {
            transactions,
            acknowledged_ts: 0,
        };
        check(&bank, 1).err().unwrap_or_default()
    }

    #[test]
    fn each_violation_is_detected() {
        let first = || transaction(10, TxnOutcome::Committed(12));
        assert_eq!(
            verdict(vec![first(), reads(12, Some(0)), reads(11, None)]),
            ""
        );
        assert!(verdict(vec![first(), reads(12, None)]).contains("although 0 wrote it at 12"));
        assert!(verdict(vec![first(), reads(11, Some(0))]).contains("whose outcome is"));
        assert!(
            verdict(vec![
                transaction(10, TxnOutcome::Aborted),
                reads(11, Some(0))
            ])
            .contains("Aborted")
        );
        assert_eq!(
            verdict(vec![
                transaction(10, TxnOutcome::Unknown),
                reads(11, Some(0))
            ]),
            ""
        );
        let second = transaction(11, TxnOutcome::Committed(14));
        assert!(verdict(vec![first(), second]).contains("lost update"));
        let mut poor = reads(20, None);
        poor.reads[0].1.amount = 99;
        assert!(verdict(vec![poor]).contains("99 in total"));
        let bank = Bank {
            transactions: vec![first(), transaction(20, TxnOutcome::Unknown)],
            acknowledged_ts: 0,
        };
        let counted = |times| {
            let balance = Balance {
                amount: 0,
                writer: None,
                times,
            };
            count(&bank, &[(0, balance)])
        };
        assert_eq!((counted(1), counted(2)), (Ok(()), Ok(())));
        assert!(counted(0).is_err() && counted(3).is_err());
        let mut early = reads(20, None);
        early.acknowledged_ts = 21;
        assert!(verdict(vec![early]).contains("after an acknowledged commit"));
    }
}
