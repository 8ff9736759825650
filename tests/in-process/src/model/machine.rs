//! The identities and clocks of simulated machines.

use std::fmt;

/// The number of PD members in every simulated cluster.
pub const PD_MEMBERS: usize = 3;

/// The true wall clock at the start of a run, in Unix milliseconds.
pub const EPOCH_MS: u64 = 1_700_000_000_000;

/// A simulated machine, numbered from 0 within its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Machine {
    Pd(usize),
    Store(usize),
    Client(usize),
}

impl fmt::Display for Machine {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pd(number) => write!(formatter, "pd{number}"),
            Self::Store(number) => write!(formatter, "store{number}"),
            Self::Client(number) => write!(formatter, "client{number}"),
        }
    }
}

impl Machine {
    /// Returns the machine's listen address.
    pub fn address(self) -> String {
        match self {
            Self::Pd(_) => format!("{self}:2379"),
            _ => format!("{self}:20160"),
        }
    }

    /// Returns a number that is unique across all kinds of machine.
    pub fn number(self) -> u64 {
        match self {
            Self::Pd(number) => 3 * number as u64,
            Self::Store(number) => 3 * number as u64 + 1,
            Self::Client(number) => 3 * number as u64 + 2,
        }
    }

    /// Parses a listen address, with or without `http://`.
    pub fn at(address: &str) -> Option<Self> {
        let address = address.trim_start_matches("http://");
        let host = address.split(':').next()?;
        if let Some(number) = host.strip_prefix("pd") {
            return number.parse().ok().map(Self::Pd);
        }
        host.strip_prefix("store")?.parse().ok().map(Self::Store)
    }
}

/// The deviation of a machine's clocks from true time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clock {
    /// The monotonic clock at the start of the run, in nanoseconds.
    pub boot: u64,
    /// The rate error of the monotonic clock.
    pub drift_ppm: i64,
    /// The offset of the wall clock.
    pub skew_ms: i64,
}
