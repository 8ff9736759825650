//! What people want of the replicas of some keys.
//!
//! *Next stop*: [`super::rules`].

use std::fmt;

/// Whether somebody sets rules: an odd one, which has no quiet moment at its end.
pub fn has_rules(seed: u64) -> bool {
    seed % 8 == 5
}

/// Names, and the keys that they are for.
pub(super) const RULES: [(&str, &[u8], &[u8]); 2] = [
    ("near", b"c", b"k"),
    ("far", b"r\0\0\0h\0\0\0\xfc", b"r\0\0\0p\0\0\0\xfc"),
];

/// What somebody asks for.
#[derive(Clone, Copy, Debug)]
pub enum Wish {
    /// Leaders in this zone.
    Led(usize),
    /// No replica in this zone.
    Without(usize),
    /// One more replica, which does not vote.
    Learner,
    /// The same as everywhere.
    Nothing,
}

impl Wish {
    /// For the story of a run.
    pub(super) fn words(self, rule: usize, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, start, end) = RULES[rule];
        let (start, end) = (start.escape_ascii(), end.escape_ascii());
        write!(formatter, "rule {name}, \"{start}\" to \"{end}\": ")?;
        match self {
            Self::Led(zone) => write!(formatter, "leaders in zone {zone}"),
            Self::Without(zone) => write!(formatter, "no replica in zone {zone}"),
            Self::Learner => write!(formatter, "one more replica, which does not vote"),
            Self::Nothing => write!(formatter, "none any more"),
        }
    }
}
