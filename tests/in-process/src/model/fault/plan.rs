//! The [`Plan`] of a run: its seed, and the subset of its faults and clients that the simulation's `shrink`
//! has kept.
//!
//! Faults are numbered, and so are the actions of each fault, including omitted ones. A fault's RNG
//! is derived from the seed and its number, and first draws the time until the next fault. Each
//! action has its own RNG too. Omitting a fault or action therefore changes neither the numbers,
//! times and draws of the others, nor the clients' choices.
//!
//! The cluster still takes a different course: a fault aimed at a leader may hit another store, and
//! different messages get delayed. [`Plan::noise`] redraws those delays.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The number of clients in a run.
pub const CLIENTS: usize = 4;

/// Identifies one action of a fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ActionId {
    /// The zero-based number of the fault in its run.
    pub fault: u64,
    /// The zero-based number of the action in its fault.
    pub action: u64,
}

impl fmt::Display for ActionId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}", self.fault, self.action)
    }
}

/// One item of `--only`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultSelector {
    /// All actions of a fault.
    Fault(u64),
    /// One action.
    Action(ActionId),
}

impl fmt::Display for FaultSelector {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fault(number) => number.fmt(formatter),
            Self::Action(cause) => cause.fmt(formatter),
        }
    }
}

impl FromStr for FaultSelector {
    type Err = String;

    fn from_str(written: &str) -> Result<Self, String> {
        let number = |digits: &str| {
            let parsed = digits.parse();
            parsed.map_err(|_| format!("{written:?} is neither FAULT nor FAULT.ACTION"))
        };
        Ok(match written.split_once('.') {
            None => Self::Fault(number(written)?),
            Some((fault, action)) => Self::Action(ActionId {
                fault: number(fault)?,
                action: number(action)?,
            }),
        })
    }
}

/// All inputs that determine a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    pub seed: u64,
    /// The faults to inject, or `None` for all.
    pub only: Option<BTreeSet<FaultSelector>>,
    /// The clients that run, in ascending order.
    pub clients: Vec<usize>,
    /// The duration of the fault phase.
    pub safety: Duration,
    /// If nonzero, selects different RNGs for machines and links from the start of the fault phase.
    pub noise: u64,
}

impl Plan {
    /// Returns the complete plan of a seed.
    pub fn of(seed: u64) -> Self {
        Self {
            seed,
            only: None,
            clients: (0..CLIENTS).collect(),
            safety: FAULT_PHASE,
            noise: 0,
        }
    }

    pub fn has_fault(&self, number: u64) -> bool {
        let selects = |part: &FaultSelector| match part {
            FaultSelector::Fault(fault) => *fault == number,
            FaultSelector::Action(cause) => cause.fault == number,
        };
        self.only
            .as_ref()
            .is_none_or(|parts| parts.iter().any(selects))
    }

    pub fn has(&self, cause: ActionId) -> bool {
        self.only.as_ref().is_none_or(|parts| {
            parts.contains(&FaultSelector::Fault(cause.fault))
                || parts.contains(&FaultSelector::Action(cause))
        })
    }
}

/// Formats the command-line arguments that reproduce the plan.
impl fmt::Display for Plan {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let whole = Self::of(self.seed);
        write!(formatter, "--seed {}", self.seed)?;
        if let Some(parts) = &self.only {
            write!(formatter, " --only {}", listed(parts))?;
        }
        if self.clients != whole.clients {
            write!(formatter, " --clients {}", listed(&self.clients))?;
        }
        if self.safety != whole.safety {
            write!(formatter, " --safety-ms {}", self.safety.as_millis())?;
        }
        if self.noise != 0 {
            write!(formatter, " --noise {}", self.noise)?;
        }
        Ok(())
    }
}

fn listed<T: fmt::Display>(items: impl IntoIterator<Item = T>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    if items.is_empty() {
        "none".to_owned()
    } else {
        items.join(",")
    }
}

/// Parses a comma-separated list, or `none`.
pub fn parse_list<T: FromStr>(written: &str) -> Result<Vec<T>, T::Err> {
    match written {
        "none" => Ok(Vec::new()),
        items => items.split(',').map(str::parse).collect(),
    }
}

/// The default duration of the fault phase.
pub const FAULT_PHASE: Duration = Duration::from_secs(24);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_displays_its_reproduction_arguments() {
        let mut plan = Plan::of(7);
        assert_eq!(plan.to_string(), "--seed 7");
        let parts = ["3", "7.2", "11"].map(|part| part.parse().expect("a part"));
        plan.only = Some(parts.into());
        plan.clients = vec![0, 2];
        plan.safety = Duration::from_millis(9500);
        plan.noise = 4;
        let shown = "--seed 7 --only 3,11,7.2 --clients 0,2 --safety-ms 9500 --noise 4";
        assert_eq!(plan.to_string(), shown);
        assert_eq!(
            parse_list("3,11,7.2").map(BTreeSet::from_iter),
            Ok(parts.into())
        );
        assert_eq!(parse_list::<FaultSelector>("none"), Ok(Vec::new()));
        assert!(parse_list::<FaultSelector>("3,x").is_err());
    }

    #[test]
    fn plan_includes_only_selected_faults() {
        let mut plan = Plan::of(7);
        let cause = |fault, action| ActionId { fault, action };
        assert!(plan.has_fault(5) && plan.has(cause(5, 1)));
        plan.only = Some([FaultSelector::Fault(3), FaultSelector::Action(cause(5, 1))].into());
        assert!(plan.has(cause(3, 0)) && plan.has(cause(3, 9)) && plan.has(cause(5, 1)));
        assert!(plan.has_fault(5) && !plan.has(cause(5, 0)));
        assert!(!plan.has_fault(4) && !plan.has(cause(4, 0)));
    }
}
