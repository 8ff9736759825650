//! Compares the rights with a naive model, and checks that the stored rows and tokens keep them.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::error::Error;
use crate::ids::{LeaseId, Position, Revision, Term};
use crate::index::{Index, Span};
use crate::log::{Put, Record, Row, Secret};
use crate::proto::authpb::Permission;
use crate::proto::etcdserverpb::{
    AuthRoleGrantPermissionRequest, AuthUserGrantRoleRequest, LeaseRevokeRequest,
};
use crate::proto::frontpb::auth_change::Kind as Change;
use crate::proto::frontpb::{AuthRecord, Login, User, command};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::BTreeMap;

/// A policy with the rows that its batches have left in the log.
#[derive(Default)]
struct Stored {
    policy: Policy,
    rows: BTreeMap<Position, AuthRecord>,
    last: Position,
}

impl Stored {
    /// Returns a policy that is enabled, and has the user `u` without roles.
    fn enabled() -> Self {
        let mut stored = Self::default();
        let start = [add_user(ROOT), grant(ROOT, ROOT), add_user("u")];
        for change in start.into_iter().chain([Change::IsEnabled(true)]) {
            stored.change(change).unwrap();
        }
        stored
    }

    fn change(&mut self, change: Change) -> Result<(), Error> {
        let first = self.last.next();
        for record in records(&self.policy, &change)? {
            self.last = self.last.next();
            for replaced in self.policy.apply(self.last, &record) {
                assert!(replaced < first, "followers would never see that row");
                self.rows.remove(&replaced).unwrap();
            }
            self.rows.insert(self.last, record);
        }
        Ok(())
    }
}

fn add_user(name: &str) -> Change {
    Change::AddUser(User {
        name: name.into(),
        ..User::default()
    })
}

fn grant(user: &str, role: &str) -> Change {
    Change::GrantRole(AuthUserGrantRoleRequest {
        user: user.into(),
        role: role.into(),
    })
}

fn permit(role: &str, permission: Permission) -> Change {
    Change::GrantPermission(AuthRoleGrantPermissionRequest {
        name: role.into(),
        perm: Some(permission),
    })
}

fn key() -> impl Strategy<Value = Bytes> {
    vec(0..3_u8, 0..3).prop_map(Bytes::from)
}

fn permission() -> impl Strategy<Value = Permission> {
    (0..3, key(), key()).prop_map(|(perm_type, key, range_end)| Permission {
        perm_type,
        key,
        range_end,
    })
}

fn name() -> impl Strategy<Value = String> {
    prop::sample::select(&["a", "b", ROOT][..]).prop_map(String::from)
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        any::<bool>().prop_map(Change::IsEnabled),
        name().prop_map(|name| add_user(&name)),
        name().prop_map(Change::DeleteUser),
        name().prop_map(Change::AddRole),
        name().prop_map(Change::DeleteRole),
        (name(), name()).prop_map(|(user, role)| grant(&user, &role)),
        (name(), permission()).prop_map(|(role, permission)| permit(&role, permission)),
    ]
}

/// Returns a key in every gap between the bounds that [`key`] generates.
fn all_keys() -> Vec<Vec<u8>> {
    let mut keys = vec![Vec::new()];
    for _ in 0..3 {
        for key in keys.clone() {
            keys.extend((0..4).map(|last| [&key[..], &[last]].concat()));
        }
    }
    keys
}

fn login(revision: u64) -> Login {
    Login {
        user: "u".into(),
        revision,
        expires_ms: 0,
    }
}

fn identity_of(login: Login) -> Identity {
    let kind = Some(identity::Kind::Login(login));
    Identity {
        kind,
        ..Identity::default()
    }
}

proptest! {
    #[test]
    fn a_span_or_a_lease_is_permitted_if_each_of_its_keys_is(
        granted in vec((prop::sample::select(&["a", "b"][..]), permission()), 0..8),
        wanted in (key(), key()),
        leased in vec(key(), 0..4),
    ) {
        let mut stored = Stored::enabled();
        for role in ["a", "b"] {
            stored.change(Change::AddRole(role.into())).unwrap();
            stored.change(grant("u", role)).unwrap();
        }
        for (role, permission) in granted {
            // Empty ranges are refused.
            let _ = stored.change(permit(role, permission));
        }
        let policy = &stored.policy;
        let allows = |excluded: i32, key: &[u8]| {
            let mut permissions = policy.roles().flat_map(|role| &role.permissions);
            permissions.any(|one| one.perm_type != excluded && Span::new(&one.key, &one.range_end).contains(key))
        };
        let rights = policy.rights(&identity_of(login(policy.revision))).unwrap();
        let span = Span::new(&wanted.0, &wanted.1);
        if !span.is_empty() {
            for (access, excluded) in [(Access::Read, 1), (Access::Write, 0)] {
                let expected = all_keys().iter().all(|key| !span.contains(key) || allows(excluded, key));
                prop_assert_eq!(rights.check_span(access, &span).is_ok(), expected);
            }
        }
        let mut index = Index::default();
        for (number, key) in (1..).zip(&leased) {
            let put = Put { revision: Revision(number), version: 1, lease: LeaseId(7), ..Put::default() };
            let record = Record::Put { key: key.clone(), put };
            index.apply(&Row { position: Position(number as u64), record });
        }
        let revocation = command::Kind::Revoke(LeaseRevokeRequest { id: 7 });
        let expected = leased.iter().all(|key| allows(0, key));
        prop_assert_eq!(rights.check_command(&index, &revocation).is_ok(), expected);
    }

    #[test]
    fn the_remaining_rows_load_as_the_same_policy(changes in vec(change(), 0..40)) {
        let mut stored = Stored::default();
        for change in changes {
            // A refused change has no rows.
            let _ = stored.change(change);
        }
        let mut loaded = Policy::default();
        for (position, record) in &stored.rows {
            prop_assert_eq!(loaded.apply(*position, record), []);
        }
        let policy = &stored.policy;
        prop_assert!(loaded.users().eq(policy.users()) && loaded.roles().eq(policy.roles()));
        prop_assert_eq!(
            (loaded.revision, loaded.enabled_at, loaded.digest, loaded.bytes),
            (policy.revision, policy.enabled_at, policy.digest, policy.bytes)
        );
        prop_assert!(stored.rows.len() <= policy.users().count() + policy.roles().count() + 2);
    }

    #[test]
    fn a_changed_token_is_refused(place in any::<prop::sample::Index>(), digit in "[0-9a-f]?") {
        let secret = Secret([1; 32]);
        let issued = token::issue(&secret, &login(5));
        let mut changed = issued.clone();
        let place = place.index(issued.len());
        changed.replace_range(place..=place, &digit);
        let expected = (changed == issued).then(|| login(5));
        prop_assert_eq!(token::verify(&secret, changed.as_bytes()).map(|(_, login)| login), expected);
        prop_assert_eq!(token::verify(&Secret([2; 32]), issued.as_bytes()), None);
    }
}

#[test]
fn a_proof_holds_for_one_secret_and_one_term() {
    let secret = Secret([1; 32]);
    let proof = token::proof(&secret, Term(5));
    assert!(token::is_proof(&secret, Term(5), &proof));
    assert!(!token::is_proof(&secret, Term(6), &proof));
    assert!(!token::is_proof(&Secret([2; 32]), Term(5), &proof));
    assert!(!token::is_proof(&secret, Term(5), &[]));
}

#[test]
fn a_login_ends_with_its_password_its_user_or_the_switch() {
    let password = Change::SetPassword(User {
        name: "u".into(),
        ..User::default()
    });
    for changes in [
        vec![password],
        vec![Change::DeleteUser("u".into()), add_user("u")],
        vec![Change::IsEnabled(false), Change::IsEnabled(true)],
    ] {
        let mut stored = Stored::enabled();
        let identity = identity_of(login(stored.policy.revision));
        stored.change(add_user("other")).unwrap();
        assert!(stored.policy.rights(&identity).is_ok());
        for change in changes {
            stored.change(change).unwrap();
        }
        let refusal = stored.policy.rights(&identity).err();
        assert_eq!(refusal, Some(Error::InvalidToken));
    }
}

#[test]
fn a_full_policy_refuses_additions_but_not_removals() {
    let mut stored = Stored::enabled();
    let name = |number: usize| format!("{number:060000}").repeat(4);
    let too_long = Change::AddRole(name(0).repeat(2));
    assert_eq!(stored.change(too_long), Err(Error::AuthTooLarge));
    let refused = (0..100).find(|number| stored.change(add_user(&name(*number))).is_err());
    assert_eq!(refused, Some(69));
    stored.change(Change::DeleteUser(name(0))).unwrap();
}
