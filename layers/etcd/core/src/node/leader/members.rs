//! The fronts from which the leader has heard lately.

use crate::limits::MEMBERS_MAX;
use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_proto::time::Moment;

/// The silence after which a front leaves the list. A restart usually takes less.
const FORGET_AFTER: Duration = Duration::from_secs(30);

pub(super) struct Members {
    by_url: BTreeMap<String, Member>,
}

struct Member {
    heard_at: Moment,
    /// The newest format that it can read, or zero until it has told this leader.
    format: u32,
}

impl Members {
    pub(super) fn inherit(urls: &[String], now: Moment) -> Self {
        let unknown = || Member {
            heard_at: now,
            format: 0,
        };
        Self {
            by_url: urls.iter().map(|url| (url.clone(), unknown())).collect(),
        }
    }

    pub(super) fn on_announcement(&mut self, url: &str, format: u32, now: Moment) {
        if self.by_url.len() < MEMBERS_MAX || self.by_url.contains_key(url) {
            self.by_url.insert(
                url.to_owned(),
                Member {
                    heard_at: now,
                    format,
                },
            );
        }
    }

    pub(super) fn current(&mut self, now: Moment) -> Vec<String> {
        self.by_url
            .retain(|_, member| now.since(member.heard_at) < FORGET_AFTER);
        self.by_url.keys().cloned().collect()
    }

    pub(super) fn all_read(&self, format: u32) -> bool {
        self.by_url.values().all(|member| member.format >= format)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_format_waits_for_every_front_that_may_still_run() {
        let start = Moment::default();
        let mut members = Members::inherit(&["old".into(), "new".into()], start);
        members.on_announcement("new", 2, start);
        assert!(!members.all_read(2));
        members.on_announcement("old", 0, start);
        assert!(!members.all_read(2));
        let later = start.after(FORGET_AFTER);
        members.on_announcement("new", 2, later);
        assert_eq!(members.current(later), ["new"]);
        assert!(members.all_read(2));
    }
}
