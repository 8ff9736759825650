//! What transactions may see of each other, judged without a look at their timestamps.
//!
//! *Place*: like [`super::snapshots`], of the same notes.
//!
//! *How*: whoever writes an account has read what it replaces, so the versions of an account form a list. From the lists
//! follows who must come before whom:
//! ```text
//! A wrote what B replaced      A → B
//! A wrote what B has read      A → B
//! A read what B replaced       A ⇢ B      A came first, although B may have been committed before
//! ```
//! A circle means that no order explains what was seen. Snapshots allow only those with two ⇢ in a row (two transactions that
//! each write what the other one has read).
//!
//! *Invariants*: a transaction without a known outcome takes part if somebody saw what it wrote.
//!
//! *Source*: Adya, "Weak consistency", 1999; Kingsbury and Alvaro, "Elle", 2020.
//!
//! *Next stop*: [`super::linearizable`].

use super::snapshots::{Bank, End, Transaction};
use std::collections::{BTreeMap, BTreeSet};

/// By number of the transaction: those that must come after it, and whether that is a ⇢.
type After = BTreeMap<usize, BTreeSet<(usize, bool)>>;

/// The first circle or lost version.
pub fn check(bank: &Bank) -> Result<(), String> {
    let after = order(bank)?;
    // A place is a transaction, and whether the way to it was a ⇢: then the next one must not be.
    let (mut done, mut way) = (BTreeSet::new(), Vec::new());
    for start in after.keys().map(|number| (*number, false)) {
        let mut open = vec![(start, steps(&after, start))];
        while let Some((place, next)) = open.last_mut() {
            let place = *place;
            if way.last() != Some(&place) {
                way.push(place);
            }
            match next.pop() {
                Some(next) if way.contains(&next) => {
                    let circle = way.iter().skip_while(|place| **place != next);
                    let numbers: Vec<_> = circle.map(|(number, _)| number.to_string()).collect();
                    return Err(format!(
                        "no order explains what these transactions saw of each other: {}",
                        numbers.join(", ")
                    ));
                }
                Some(next) if done.contains(&next) => {}
                Some(next) => open.push((next, steps(&after, next))),
                None => {
                    done.insert(place);
                    way.pop();
                    open.pop();
                }
            }
        }
    }
    Ok(())
}

fn steps(after: &After, (number, was_anti): (usize, bool)) -> Vec<(usize, bool)> {
    let steps = after.get(&number).into_iter().flatten().copied();
    steps
        .filter(|(_, is_anti)| !(was_anti && *is_anti))
        .collect()
}

fn order(bank: &Bank) -> Result<After, String> {
    let all = || bank.transactions.iter().enumerate();
    let seen: BTreeSet<usize> = all()
        .flat_map(|(_, one)| one.reads.iter().filter_map(|(_, found)| found.by))
        .collect();
    let happened = |(number, one): &(usize, &Transaction)| match one.end {
        End::Committed(_) => true,
        End::Unknown => seen.contains(number),
        End::Nothing => false,
    };
    // Who replaced which version of which account.
    let mut replaced = BTreeMap::new();
    for (number, one) in all().filter(happened) {
        let written = one
            .reads
            .iter()
            .filter(|(account, _)| one.writes.contains(account));
        for (account, found) in written {
            if let Some(other) = replaced.insert((*account, found.by), number) {
                return Err(format!(
                    "lost update of account {account}: transactions {other} and {number} both replace what {:?} wrote",
                    found.by
                ));
            }
        }
    }
    let mut after = After::new();
    let mut follows = |one: usize, other: usize, is_anti| {
        if one != other {
            after.entry(one).or_default().insert((other, is_anti));
        }
    };
    for (number, one) in all() {
        for (account, found) in &one.reads {
            if let Some(by) = found.by {
                follows(by, number, false);
            }
            if let Some(next) = replaced.get(&(*account, found.by)) {
                follows(number, *next, true);
            }
        }
    }
    Ok(after)
}

#[cfg(test)]
mod tests {
    use super::super::snapshots::Balance;
    use super::*;

    /// A transaction that has read what others left in accounts, and writes some of them.
    fn one(reads: &[(usize, Option<usize>)], writes: &[usize]) -> Transaction {
        let found = |by| Balance {
            amount: 0,
            by,
            times: 0,
        };
        Transaction {
            start: 0,
            told: 0,
            reads: reads
                .iter()
                .map(|(account, by)| (*account, found(*by)))
                .collect(),
            writes: writes.to_vec(),
            end: End::Committed(0),
        }
    }

    fn verdict(transactions: Vec<Transaction>) -> String {
        let bank = Bank {
            transactions,
            told: 0,
        };
        check(&bank).err().unwrap_or_default()
    }

    #[test]
    fn circles_are_found_but_for_those_that_snapshots_allow() {
        let first = || one(&[(0, None), (1, None)], &[0, 1]);
        assert_eq!(
            verdict(vec![first(), one(&[(0, Some(0)), (1, Some(0))], &[])]),
            ""
        );
        let torn = one(&[(0, Some(0)), (1, None)], &[]);
        assert!(
            verdict(vec![first(), torn.clone()]).contains("no order"),
            "half of it"
        );
        let unknown = Transaction {
            end: End::Unknown,
            ..first()
        };
        assert!(verdict(vec![unknown, torn]).contains("no order"));
        // Each writes what the other one has read.
        let skew = |writes| one(&[(0, None), (1, None)], &[writes]);
        assert_eq!(verdict(vec![skew(0), skew(1)]), "");
        assert!(verdict(vec![skew(0), skew(0)]).contains("lost update"));
        // A reader between the two sees the later one only.
        let reader = one(&[(0, None), (1, Some(1))], &[]);
        assert_eq!(verdict(vec![skew(0), skew(1), reader]), "");
        let later = one(&[(0, Some(0)), (1, None)], &[1]);
        let reader = one(&[(0, None), (1, Some(1))], &[]);
        assert!(verdict(vec![skew(0), later, reader]).contains("no order"));
    }
}
