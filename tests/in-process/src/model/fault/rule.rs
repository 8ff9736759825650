//! The placement rules that the nemesis can set.

use std::fmt;

/// The name and key range of each rule.
pub const RULES: [(&str, &[u8], &[u8]); 2] = [
    ("near", b"c", b"k"),
    ("far", b"r\0\0\0h\0\0\0\xfc", b"r\0\0\0p\0\0\0\xfc"),
];

/// The new content of a placement rule.
#[derive(Clone, Copy, Debug)]
pub enum RuleSpec {
    /// Leaders in this zone.
    LeadersIn(usize),
    /// No replica in this zone.
    AvoidZone(usize),
    /// One additional learner.
    Learner,
    /// The rule is removed.
    Remove,
}

impl RuleSpec {
    /// Describes the change for a failure report.
    pub(super) fn describe(self, rule: usize, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, start, end) = RULES[rule];
        let (start, end) = (start.escape_ascii(), end.escape_ascii());
        write!(formatter, "rule {name}, \"{start}\" to \"{end}\": ")?;
        match self {
            Self::LeadersIn(zone) => write!(formatter, "leaders in zone {zone}"),
            Self::AvoidZone(zone) => write!(formatter, "no replica in zone {zone}"),
            Self::Learner => write!(formatter, "one learner"),
            Self::Remove => write!(formatter, "removed"),
        }
    }
}
