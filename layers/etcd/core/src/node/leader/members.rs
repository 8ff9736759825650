//! The fronts from which the leader has heard lately.

use crate::limits::MEMBERS_MAX;
use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_proto::time::Moment;

/// The silence after which a front leaves the list. A restart usually takes less.
const FORGET_AFTER: Duration = Duration::from_secs(30);

pub(super) struct Members {
    heard_at: BTreeMap<String, Moment>,
}

impl Members {
    pub(super) fn inherit(urls: &[String], now: Moment) -> Self {
        Self {
            heard_at: urls.iter().map(|url| (url.clone(), now)).collect(),
        }
    }

    pub(super) fn on_announcement(&mut self, url: &str, now: Moment) {
        if self.heard_at.len() < MEMBERS_MAX || self.heard_at.contains_key(url) {
            self.heard_at.insert(url.to_owned(), now);
        }
    }

    pub(super) fn current(&mut self, now: Moment) -> Vec<String> {
        self.heard_at.retain(|_, at| now.since(*at) < FORGET_AFTER);
        self.heard_at.keys().cloned().collect()
    }
}
