//! The routing table, which gives every key exactly one group.
// FILE OF STEP 4

use crate::api::Range;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The group that owns all keys of a new cluster.
pub const FIRST_GROUP: &str = "a";

#[derive(Clone, Debug, PartialEq)]
pub struct Route {
    pub range: Range,
    pub group: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Table {
    /// Each range's first key and its group. A range ends where the next starts, so there are
    /// neither gaps nor overlaps. The lowest key, `""`, is always present.
    pub starts: BTreeMap<String, String>,
}

impl Default for Table {
    fn default() -> Self {
        Self {
            starts: BTreeMap::from([(String::new(), FIRST_GROUP.to_owned())]),
        }
    }
}

impl Table {
    /// Returns the range that contains a key, and its group.
    pub fn locate(&self, key: &str) -> Route {
        // TASK 4.1: find a key's range
        let mut route = Route {
            range: Range::new("", None),
            group: FIRST_GROUP.to_owned(),
        };
        for (start, group) in &self.starts {
            if start.as_str() > key {
                route.range.end = Some(start.clone());
                break;
            }
            route.range.start = start.clone();
            route.group = group.clone();
        }
        route
        // END TASK
    }

    /// Gives a range, which is not empty, to a group. All other keys keep their group.
    pub fn assign(&mut self, range: &Range, group: &str) {
        // TASK 4.1: give a range to a group
        // The keys after the range need their own start, or they would go along with it.
        if let Some(end) = &range.end {
            let owner = self.locate(end).group;
            self.starts.insert(end.clone(), owner);
        }
        self.starts.retain(|start, _| !range.contains(start));
        self.starts.insert(range.start.clone(), group.to_owned());
        // END TASK
    }

    /// Returns the group that owns all of a range, unless several groups share it.
    pub fn owner(&self, range: &Range) -> Option<String> {
        let first = self.locate(&range.start).group;
        for (start, group) in &self.starts {
            if range.contains(start) && *group != first {
                return None;
            }
        }
        Some(first)
    }
}
