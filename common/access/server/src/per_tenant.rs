//! A value for each tenant, such as its share of a server's resource.

use crate::Session;
use parking_lot::RwLock;
use std::collections::HashMap;
use std::sync::Arc;

/// The policy bounds the number of values: all certificates that are revoked or have no grant share one.
#[derive(Debug)]
pub struct PerTenant<T>(RwLock<HashMap<Arc<str>, Arc<T>>>);

impl<T> Default for PerTenant<T> {
    fn default() -> Self {
        Self(RwLock::default())
    }
}

impl<T> PerTenant<T> {
    /// Returns the value of a session's principal, which `new` creates on first use.
    pub fn of(&self, session: &Session<'_>, new: impl FnOnce() -> T) -> Arc<T> {
        let name = session.granted_name();
        if let Some(known) = self.0.read().get(name) {
            return known.clone();
        }
        let mut all = self.0.write();
        all.retain(|name, _| name.is_empty() || session.table.knows(name));
        all.entry(name.into())
            .or_insert_with(|| new().into())
            .clone()
    }
}
