//! What transactions may see and do, judged by the timestamps that their clients know.
//!
//! *Place*: [`crate::client::bank`] notes every transaction, [`crate::run`] has them checked at the end.
//!
//! *The laws*:
//! - a read shows of each key what was committed last by the time it reads at, and nothing that was rolled back;
//! - of two transactions that write a key, the later one began after the earlier one had ended: no update is lost;
//! - whoever begins after an answer begins no earlier than what that answer told;
//! - moving money changes no total;
//! - an account was written as often as transactions that write it were committed.
//!
//! *Invariants*: a transaction without a known outcome counts where somebody saw it, and takes part in no order.
//!
//! *Next stop*: [`super::cycles`].

use std::collections::BTreeMap;

/// What an account has before anybody has touched it.
pub const FIRST: i64 = 100;

/// How a transaction ended, as its client knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// It was committed then.
    Committed(u64),
    /// Nothing of it happened.
    Nothing,
    /// Nobody knows.
    Unknown,
}

/// What was found in an account: how much, and which transaction has left it so.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Balance {
    /// How much.
    pub amount: i64,
    /// Number of the transaction; none before the first.
    pub by: Option<usize>,
    /// How often it was written.
    pub times: u64,
}

/// One transaction.
#[derive(Clone, Debug)]
pub struct Transaction {
    /// When it began, and what it reads at.
    pub start: u64,
    /// The latest timestamp that anybody had been told as committed before.
    pub told: u64,
    /// Accounts that it has read.
    pub reads: Vec<(usize, Balance)>,
    /// Accounts that it writes.
    pub writes: Vec<usize>,
    /// How it ended.
    pub end: End,
}

/// Everything that clients did with their accounts.
#[derive(Clone, Debug, Default)]
pub struct Bank {
    /// By number.
    pub transactions: Vec<Transaction>,
    /// The latest commit that anybody was told of.
    pub told: u64,
}

impl Bank {
    /// Transactions of which it is known that they happened.
    pub fn committed(&self) -> usize {
        let happened = |one: &&Transaction| matches!(one.end, End::Committed(_));
        self.transactions.iter().filter(happened).count()
    }
}

/// The first law that was broken.
pub fn check(bank: &Bank, accounts: usize) -> Result<(), String> {
    let mut written: BTreeMap<usize, Vec<(u64, usize)>> = BTreeMap::new();
    for (number, one) in bank.transactions.iter().enumerate() {
        if let End::Committed(commit) = one.end {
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
                    "lost update of account {account}: transaction {later} began before {earlier} had ended at {ended}"
                ));
            }
        }
    }
    for (number, one) in bank.transactions.iter().enumerate() {
        if one.start < one.told {
            return Err(format!(
                "transaction {number} began at {}, after somebody was told of {}",
                one.start, one.told
            ));
        }
        for (account, found) in &one.reads {
            let commits = written.get(account).map_or(&[][..], |commits| commits);
            read(bank, (number, one), *account, *found, commits)?;
        }
        let total: i64 = one.reads.iter().map(|(_, balance)| balance.amount).sum();
        if one.reads.len() == accounts && total != FIRST * accounts as i64 {
            return Err(format!(
                "transaction {number} finds {total} in all: {one:?}"
            ));
        }
    }
    Ok(())
}

/// Whether accounts that were looked at in the end were written as often as they should.
pub fn count(bank: &Bank, found: &[(usize, Balance)]) -> Result<(), String> {
    for (account, balance) in found {
        let written = |end: fn(&End) -> bool| {
            let writers = bank.transactions.iter();
            let writers = writers.filter(|one| end(&one.end) && one.writes.contains(account));
            writers.count() as u64
        };
        let committed = written(|end| matches!(end, End::Committed(_)));
        let unknown = written(|end| *end == End::Unknown);
        if !(committed..=committed + unknown).contains(&balance.times) {
            return Err(format!(
                "account {account} was written {} times, by {committed} transactions that were committed and {unknown} of which \
                 nobody knows",
                balance.times
            ));
        }
    }
    Ok(())
}

/// Judges one balance that was read.
fn read(
    bank: &Bank,
    (number, reader): (usize, &Transaction),
    account: usize,
    found: Balance,
    commits: &[(u64, usize)],
) -> Result<(), String> {
    let at = reader.start;
    let writer = found.by.and_then(|by| bank.transactions.get(by));
    let since = match (found.by, writer.map(|writer| writer.end)) {
        (None, _) => 0,
        (Some(_), Some(End::Committed(commit))) if commit <= at => commit,
        // When that was nobody knows.
        (Some(_), Some(End::Unknown)) => return Ok(()),
        (Some(by), end) => {
            return Err(format!(
                "transaction {number} reads at {at} what {by} has written to account {account}, which ended so: {end:?}"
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

    fn transaction(start: u64, end: End) -> Transaction {
        Transaction {
            start,
            told: 0,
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
                    amount: FIRST,
                    by,
                    times: 0,
                },
            )],
            writes: Vec::new(),
            ..transaction(start, End::Committed(start))
        }
    }

    fn verdict(transactions: Vec<Transaction>) -> String {
        let bank = Bank {
            transactions,
            told: 0,
        };
        check(&bank, 1).err().unwrap_or_default()
    }

    #[test]
    fn each_law_is_seen_to_be_broken() {
        let first = || transaction(10, End::Committed(12));
        assert_eq!(
            verdict(vec![first(), reads(12, Some(0)), reads(11, None)]),
            ""
        );
        assert!(verdict(vec![first(), reads(12, None)]).contains("although 0 wrote it at 12"));
        assert!(verdict(vec![first(), reads(11, Some(0))]).contains("which ended so"));
        assert!(
            verdict(vec![transaction(10, End::Nothing), reads(11, Some(0))]).contains("Nothing")
        );
        assert_eq!(
            verdict(vec![transaction(10, End::Unknown), reads(11, Some(0))]),
            ""
        );
        let second = transaction(11, End::Committed(14));
        assert!(verdict(vec![first(), second]).contains("lost update"));
        let mut poor = reads(20, None);
        poor.reads[0].1.amount = 99;
        assert!(verdict(vec![poor]).contains("99 in all"));
        let bank = Bank {
            transactions: vec![first(), transaction(20, End::Unknown)],
            told: 0,
        };
        let counted = |times| {
            let balance = Balance {
                amount: 0,
                by: None,
                times,
            };
            count(&bank, &[(0, balance)])
        };
        assert_eq!((counted(1), counted(2)), (Ok(()), Ok(())));
        assert!(counted(0).is_err() && counted(3).is_err());
        let mut early = reads(20, None);
        early.told = 21;
        assert!(verdict(vec![early]).contains("after somebody was told"));
    }
}
