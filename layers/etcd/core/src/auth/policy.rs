//! The users and roles that the log's auth rows describe.
//!
//! Each user and role is one row, and so is the switch. The batch that writes a row deletes the one that it replaces. The
//! row of a removal is needed only by followers, and for its revision, so the next auth row replaces it. Further rows
//! record the [use of tokens](super::uses).

use super::coverage::Coverage;
use super::token::TokenId;
use super::uses::Uses;
use crate::ids::Position;
use crate::index::{Span, checksum};
use crate::proto::authpb::permission::Type;
use crate::proto::frontpb::auth_record::Kind;
use crate::proto::frontpb::{AuthRecord, Role, User};
use prost::Message;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The name of the role that may do everything, and of the user that must have it.
pub(crate) const ROOT: &str = "root";

#[derive(Clone, Copy)]
struct StoredRow {
    position: Position,
    bytes: usize,
}

struct UserEntry {
    user: User,
    row: StoredRow,
}

pub(super) struct RoleEntry {
    role: Role,
    pub(super) readable: Coverage,
    pub(super) writable: Coverage,
    row: StoredRow,
}

/// The users and roles, and whether authentication is enabled. The leader changes a copy, so that readers see only what
/// is committed.
#[derive(Clone)]
pub(crate) struct Policy {
    /// etcd's auth revision, which counts the changes.
    pub(crate) revision: u64,
    /// The revision at which authentication was enabled, unless it is disabled.
    pub(super) enabled_at: Option<u64>,
    users: BTreeMap<Arc<str>, Arc<UserEntry>>,
    roles: BTreeMap<Arc<str>, Arc<RoleEntry>>,
    pub(super) uses: Arc<Uses>,
    switch: Option<StoredRow>,
    last_removal: Option<StoredRow>,
    /// The XOR of the checksums of all these rows. A lost row must not turn authentication off unnoticed.
    pub(crate) digest: u64,
    /// The size of the rows of the users, the roles and the switch.
    pub(super) bytes: usize,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            revision: 1,
            enabled_at: None,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
            uses: Arc::default(),
            switch: None,
            last_removal: None,
            digest: 0,
            bytes: 0,
        }
    }
}

fn coverage(role: &Role, wanted: Type) -> Coverage {
    let granted = role.permissions.iter().filter(|permission| {
        permission.perm_type == wanted as i32 || permission.perm_type == Type::Readwrite as i32
    });
    Coverage::new(granted.map(|permission| Span::new(&permission.key, &permission.range_end)))
}

impl Policy {
    pub(crate) fn is_enabled(&self) -> bool {
        self.enabled_at.is_some()
    }

    pub(crate) fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name).map(|entry| &entry.user)
    }

    pub(crate) fn users(&self) -> impl Iterator<Item = &User> {
        self.users.values().map(|entry| &entry.user)
    }

    pub(crate) fn role(&self, name: &str) -> Option<&Role> {
        self.roles.get(name).map(|entry| &entry.role)
    }

    pub(crate) fn roles(&self) -> impl Iterator<Item = &Role> {
        self.roles.values().map(|entry| &entry.role)
    }

    pub(super) fn role_entry(&self, name: &str) -> Option<&RoleEntry> {
        self.roles.get(name).map(Arc::as_ref)
    }

    /// Returns the time until which a token's use has extended it, or zero.
    pub(crate) fn extended_until_ms(&self, token: TokenId) -> u64 {
        self.uses.until_ms(token)
    }

    /// Applies the next auth row, and returns the positions of those that it replaces.
    pub(crate) fn apply(&mut self, position: Position, record: &AuthRecord) -> Vec<Position> {
        let mut row = StoredRow {
            position,
            bytes: record.encoded_len(),
        };
        let mut positions = Vec::new();
        let earlier_removal = self.last_removal.take();
        let replaced = match &record.kind {
            Some(Kind::User(user)) => {
                let name = user.name.as_str().into();
                let user = user.clone();
                let old = self.users.insert(name, Arc::new(UserEntry { user, row }));
                old.map(|old| old.row)
            }
            Some(Kind::Role(role)) => {
                let entry = RoleEntry {
                    readable: coverage(role, Type::Read),
                    writable: coverage(role, Type::Write),
                    role: role.clone(),
                    row,
                };
                let old = self
                    .roles
                    .insert(role.name.as_str().into(), Arc::new(entry));
                old.map(|old| old.row)
            }
            Some(Kind::RemovedUser(name)) => {
                self.last_removal = Some(row);
                self.users.remove(name.as_str()).map(|old| old.row)
            }
            Some(Kind::RemovedRole(name)) => {
                self.last_removal = Some(row);
                self.roles.remove(name.as_str()).map(|old| old.row)
            }
            Some(Kind::IsEnabled(is_enabled)) => {
                self.enabled_at = is_enabled.then_some(record.revision);
                self.switch.replace(row)
            }
            Some(Kind::TokenUses(uses)) => {
                // These rows have a limit of their own.
                row.bytes = 0;
                positions = Arc::make_mut(&mut self.uses).apply(position, uses);
                None
            }
            None => unreachable!("the log refuses a record without a kind"),
        };
        self.revision = record.revision;
        self.digest ^= checksum(position);
        self.bytes += row.bytes;
        for old in earlier_removal.into_iter().chain(replaced) {
            self.bytes -= old.bytes;
            positions.push(old.position);
        }
        for position in &positions {
            self.digest ^= checksum(*position);
        }
        positions
    }
}
