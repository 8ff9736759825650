//! Validates and applies changes of the policy. PD's state machine calls this, so it is deterministic.

use prost::Message;
use std::collections::BTreeSet;
use yadkv_proto::accesspb::change::Action;
use yadkv_proto::accesspb::{
    Change, Grant, Mode, Policy, Quota, RestorePolicy, Role, SetMode, Token,
};

/// Every server holds the whole policy, and receives it again after each change.
const POLICY_BYTES_MAX: usize = 1 << 20;
const PRINCIPAL_BYTES_MAX: usize = 256;
const PREFIX_BYTES_MAX: usize = 1024;
const TOKEN_DAYS_MAX: u64 = 30;
const CONFIRM_MINUTES_MAX: u64 = 60;
/// The length of a SHA-256 in hexadecimal.
const HASH_DIGITS: usize = 64;

/// The reason why a change was rejected without effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PolicyError {
    #[error("a principal has 1 to {PRINCIPAL_BYTES_MAX} bytes and no control characters")]
    Principal,
    #[error("a prefix has at most {PREFIX_BYTES_MAX} bytes")]
    Prefix,
    #[error("this role has neither a keyspace nor a prefix: leave them out")]
    Scope,
    #[error("the etcd role is for the fronts of a whole keyspace: name one, and no prefix")]
    EtcdScope,
    #[error("the cluster has grants of its own, so a restore does not change its policy")]
    HasOwnGrants,
    #[error("the change, its role or its mode is unknown: upgrade PD")]
    Unknown,
    #[error("a fingerprint is the SHA-256 of a certificate, in {HASH_DIGITS} hexadecimal digits")]
    Fingerprint,
    #[error("there is no keyspace {0}")]
    NoKeyspace(u32),
    #[error(
        "{0:?} has no such grant: give the keyspace and the prefix as `yadkv ctl access list` shows them"
    )]
    NoGrant(String),
    #[error("a token expires in the future, and within {TOKEN_DAYS_MAX} days")]
    TokenLifetime,
    #[error("the time for confirming enforcement is at most {CONFIRM_MINUTES_MAX} minutes")]
    ConfirmTime,
    #[error("the policy is not enforced: run `yadkv ctl access mode enforce` first")]
    NotEnforced,
    #[error(
        "{0:?} would lose its own admin role: use the certificate of another admin or of a node"
    )]
    LocksOut(String),
    #[error("the policy would exceed {} MiB: revoke some grants first", POLICY_BYTES_MAX >> 20)]
    TooLarge,
}

type Checked = Result<(), PolicyError>;

fn require(holds: bool, error: PolicyError) -> Checked {
    holds.then_some(()).ok_or(error)
}

/// Returns the policy after a change. `has_keyspace` says whether a keyspace id exists, and
/// `records_new_principals` whether the cluster has the level of that field.
///
/// No server acts on `new_principals` any more, but every PD member must derive the same policy from a change, and a member
/// of 0.5.0 maintains the field.
pub fn apply(
    policy: &Policy,
    change: &Change,
    records_new_principals: bool,
    has_keyspace: impl Fn(u32) -> bool,
) -> Result<Policy, PolicyError> {
    let mut next = policy.clone();
    let exists = |id| require(has_keyspace(id), PolicyError::NoKeyspace(id));
    next.tokens.retain(|token| token.expires_ms > change.now_ms);
    match change.action.as_ref().ok_or(PolicyError::Unknown)? {
        Action::Grant(grant) => {
            check_grant(grant)?;
            grant.keyspace.map_or(Ok(()), exists)?;
            if records_new_principals && !has_grant(&next.grants, &grant.principal) {
                add(&mut next.new_principals, &grant.principal);
            }
            add(&mut next.grants, grant);
        }
        Action::Revoke(grant) => {
            // Silence would let a mistyped revocation pass for a successful one.
            require(
                next.grants.contains(grant),
                PolicyError::NoGrant(grant.principal.clone()),
            )?;
            next.grants.retain(|known| known != grant);
            forget_principals_without_grants(&mut next);
        }
        Action::RevokeCertificate(fingerprint) => {
            check_hash(fingerprint)?;
            add(&mut next.revoked, fingerprint);
        }
        Action::ReinstateCertificate(fingerprint) => {
            next.revoked.retain(|known| known != fingerprint)
        }
        Action::AddToken(token) => {
            check_token(token, change.now_ms)?;
            add(&mut next.tokens, token);
        }
        Action::RevokeTokens(principal) => {
            next.tokens.retain(|token| token.principal != *principal)
        }
        Action::SetMode(set) => set_mode(&mut next, *set, change.now_ms)?,
        Action::Confirm(_) => {
            require(next.mode() == Mode::Enforce, PolicyError::NotEnforced)?;
            next.revert_ms = 0;
        }
        Action::Revert(at_ms) => {
            require(
                *at_ms != 0 && *at_ms == next.revert_ms,
                PolicyError::NotEnforced,
            )?;
            next.mode = next.revert_to;
            next.revert_ms = 0;
        }
        Action::SetQuota(quota) => {
            exists(quota.keyspace)?;
            set_quota(&mut next, *quota);
        }
        Action::Restore(restored) => restore(&mut next, restored, exists)?,
    }
    require(
        next.encoded_len() <= POLICY_BYTES_MAX,
        PolicyError::TooLarge,
    )?;
    let keeps_admin = change.by_node || !is_admin(policy, change) || is_admin(&next, change);
    require(keeps_admin, PolicyError::LocksOut(change.author.clone()))?;
    Ok(next)
}

/// Returns whether a policy has any grant besides the admin roles of some principals.
pub fn has_own_grants(policy: &Policy, exempt_admins: &[String]) -> bool {
    let is_exempt =
        |grant: &Grant| grant.role() == Role::Admin && exempt_admins.contains(&grant.principal);
    !policy.grants.iter().all(is_exempt)
}

/// Adds a backup's policy. Everything that the cluster has already stays, and its mode can only become stricter.
fn restore(
    policy: &mut Policy,
    restore: &RestorePolicy,
    exists: impl Fn(u32) -> Checked,
) -> Checked {
    require(
        !has_own_grants(policy, &restore.exempt_admins),
        PolicyError::HasOwnGrants,
    )?;
    let restored = restore.policy.as_ref().ok_or(PolicyError::Unknown)?;
    let admins = policy.grants.clone();
    for grant in restored
        .grants
        .iter()
        .filter(|grant| !admins.contains(grant))
    {
        check_grant(grant)?;
        grant.keyspace.map_or(Ok(()), &exists)?;
        policy.grants.push(grant.clone());
    }
    let revoked = BTreeSet::from_iter(policy.revoked.clone());
    for fingerprint in restored
        .revoked
        .iter()
        .filter(|one| !revoked.contains(*one))
    {
        check_hash(fingerprint)?;
        policy.revoked.push(fingerprint.clone());
    }
    let limited = BTreeSet::from_iter(policy.quotas.iter().map(|quota| quota.keyspace));
    for quota in restored
        .quotas
        .iter()
        .filter(|quota| !limited.contains(&quota.keyspace))
    {
        exists(quota.keyspace)?;
        policy.quotas.push(*quota);
    }
    let mode = Mode::try_from(restored.mode).map_err(|_| PolicyError::Unknown)?;
    if mode >= policy.mode() {
        policy.set_mode(mode);
        policy.revert_ms = 0;
    }
    Ok(())
}

/// Removes the grants and the quota of a deleted keyspace.
pub fn forget_keyspace(policy: &mut Policy, id: u32) {
    policy.grants.retain(|grant| grant.keyspace != Some(id));
    policy.quotas.retain(|quota| quota.keyspace != id);
    forget_principals_without_grants(policy);
}

fn has_grant(grants: &[Grant], principal: &str) -> bool {
    grants.iter().any(|grant| grant.principal == principal)
}

fn forget_principals_without_grants(policy: &mut Policy) {
    let granted = BTreeSet::from_iter(policy.grants.iter().map(|grant| &grant.principal));
    let new = BTreeSet::from_iter(policy.new_principals.iter().cloned());
    let former = Vec::from_iter(granted.iter().filter(|name| !new.contains(**name)));
    // On a server of 0.4.0, a certificate that lost its last grant would otherwise get those of its first common name
    // back. An escaped name is kept without a comparison.
    let may_fall_back = |name: &str| {
        let is_part =
            |former: &&&String| name.contains('%') || name.contains(&format!("CN={former}"));
        name.matches("CN=").count() > 1 && former.iter().any(is_part)
    };
    policy
        .new_principals
        .retain(|name| granted.contains(name) || may_fall_back(name));
}

/// Returns whether a principal may have GC barriers.
pub fn allows_barriers(policy: &Policy, principal: &str) -> bool {
    let mut own = policy
        .grants
        .iter()
        .filter(|one| one.principal == principal);
    own.any(|grant| matches!(grant.role(), Role::Barrier | Role::Admin))
}

fn add<T: Clone + PartialEq>(list: &mut Vec<T>, item: &T) {
    if !list.contains(item) {
        list.push(item.clone());
    }
}

/// Returns whether the author of a change is an admin.
fn is_admin(policy: &Policy, change: &Change) -> bool {
    let grants = |grant: &Grant| grant.principal == change.author && grant.role() == Role::Admin;
    policy.grants.iter().any(grants) && !policy.revoked.contains(&change.fingerprint)
}

/// Checks that a name can be granted a role.
pub fn check_principal(name: &str) -> Checked {
    let fits = (1..=PRINCIPAL_BYTES_MAX).contains(&name.len());
    require(
        fits && !name.contains(char::is_control),
        PolicyError::Principal,
    )
}

fn check_grant(grant: &Grant) -> Checked {
    check_principal(&grant.principal)?;
    match grant.role() {
        Role::Unknown => Err(PolicyError::Unknown),
        Role::Read | Role::Write => {
            require(grant.prefix.len() <= PREFIX_BYTES_MAX, PolicyError::Prefix)
        }
        Role::Etcd => require(
            grant.keyspace.is_some() && grant.prefix.is_empty(),
            PolicyError::EtcdScope,
        ),
        Role::Admin | Role::Operator | Role::Barrier => require(
            grant.keyspace.is_none() && grant.prefix.is_empty(),
            PolicyError::Scope,
        ),
    }
}

fn check_hash(hash: &str) -> Checked {
    let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    require(
        hash.len() == HASH_DIGITS && hash.bytes().all(is_digit),
        PolicyError::Fingerprint,
    )
}

fn check_token(token: &Token, now_ms: u64) -> Checked {
    check_principal(&token.principal)?;
    check_hash(&token.hash)?;
    // The member that made the token has its own clock, so the limit has an hour to spare.
    let longest_ms = (TOKEN_DAYS_MAX * 24 + 1) * 3_600_000;
    let lifetime_ms = token.expires_ms.saturating_sub(now_ms);
    require(
        (1..=longest_ms).contains(&lifetime_ms),
        PolicyError::TokenLifetime,
    )
}

fn set_mode(policy: &mut Policy, set: SetMode, now_ms: u64) -> Checked {
    match (
        policy.mode(),
        Mode::try_from(set.mode).map_err(|_| PolicyError::Unknown)?,
    ) {
        (Mode::Enforce, Mode::Enforce) => {}
        (previous, Mode::Enforce) => {
            require(
                set.confirm_within <= CONFIRM_MINUTES_MAX * 60_000,
                PolicyError::ConfirmTime,
            )?;
            policy.set_revert_to(previous);
            policy.revert_ms = now_ms.saturating_add(set.confirm_within);
        }
        _ => policy.revert_ms = 0,
    }
    policy.mode = set.mode;
    Ok(())
}

fn set_quota(policy: &mut Policy, quota: Quota) {
    policy
        .quotas
        .retain(|known| known.keyspace != quota.keyspace);
    policy
        .quotas
        .extend((quota.storage_bytes != 0 || quota.rate != 0).then_some(quota));
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn change(policy: &mut Policy, author: &str, action: Action) -> Checked {
        let change = Change {
            author: author.into(),
            fingerprint: "a".repeat(HASH_DIGITS),
            by_node: author == "node",
            now_ms: 1000,
            action: Some(action),
        };
        *policy = apply(policy, &change, true, |id| id < 2)?;
        Ok(())
    }

    fn grant(principal: &str, role: Role, keyspace: Option<u32>) -> Grant {
        Grant {
            principal: principal.into(),
            role: role.into(),
            keyspace,
            ..Grant::default()
        }
    }

    #[test]
    fn an_admin_cannot_lock_itself_out_but_a_node_can_remove_it() {
        let policy = &mut Policy::default();
        let admin = grant("ada", Role::Admin, None);
        change(policy, "node", Action::Grant(admin.clone())).unwrap();
        let own_certificate = Action::RevokeCertificate("a".repeat(HASH_DIGITS));
        for action in [Action::Revoke(admin.clone()), own_certificate] {
            assert_eq!(
                change(policy, "ada", action),
                Err(PolicyError::LocksOut("ada".into()))
            );
        }
        change(policy, "node", Action::Revoke(admin)).unwrap();
        assert_eq!(*policy, Policy::default());
    }

    #[test]
    fn enforcement_reverts_only_while_it_is_unconfirmed() {
        let policy = &mut Policy::default();
        let set = |mode: Mode| {
            Action::SetMode(SetMode {
                mode: mode.into(),
                confirm_within: 500,
            })
        };
        for action in [
            set(Mode::Audit),
            set(Mode::Enforce),
            set(Mode::Enforce),
            Action::Revert(1500),
        ] {
            change(policy, "node", action).unwrap();
        }
        assert_eq!(policy.mode(), Mode::Audit);
        assert_eq!(
            change(policy, "node", Action::Confirm(true)),
            Err(PolicyError::NotEnforced)
        );
        for action in [
            set(Mode::Enforce),
            Action::Confirm(true),
            set(Mode::Enforce),
        ] {
            change(policy, "node", action).unwrap();
        }
        assert!(change(policy, "node", Action::Revert(1500)).is_err());
        assert_eq!((policy.mode(), policy.revert_ms), (Mode::Enforce, 0));
    }

    #[test]
    fn a_restore_keeps_what_the_cluster_has_and_never_joins_its_own_grants() {
        let quota = |keyspace, rate| Quota {
            keyspace,
            rate,
            storage_bytes: 0,
        };
        let ada = grant("ada", Role::Admin, None);
        let shop = grant("shop", Role::Write, Some(1));
        let policy = &mut Policy {
            mode: Mode::Enforce.into(),
            grants: vec![ada.clone()],
            quotas: vec![quota(0, 5)],
            ..Policy::default()
        };
        let restore = |exempt: &str| {
            Action::Restore(RestorePolicy {
                policy: Some(Policy {
                    mode: Mode::Audit.into(),
                    grants: vec![shop.clone(), ada.clone()],
                    quotas: vec![quota(0, 9), quota(1, 9)],
                    ..Policy::default()
                }),
                exempt_admins: vec![exempt.into()],
            })
        };
        assert_eq!(
            change(policy, "node", restore("bob")),
            Err(PolicyError::HasOwnGrants)
        );
        change(policy, "node", restore("ada")).unwrap();
        assert_eq!(
            change(policy, "node", restore("ada")),
            Err(PolicyError::HasOwnGrants)
        );
        assert_eq!(policy.mode(), Mode::Enforce);
        assert_eq!(policy.grants, [ada, shop]);
        assert_eq!(policy.quotas, [quota(0, 5), quota(1, 9)]);
    }

    #[test]
    fn invalid_changes_are_rejected() {
        let token = |expires_ms| Token {
            principal: "ada".into(),
            hash: "0".repeat(HASH_DIGITS),
            expires_ms,
        };
        for (action, error) in [
            (
                Action::Grant(grant("", Role::Read, None)),
                PolicyError::Principal,
            ),
            (
                Action::Grant(grant("a\nb", Role::Read, None)),
                PolicyError::Principal,
            ),
            (
                Action::Grant(grant("a", Role::Admin, Some(1))),
                PolicyError::Scope,
            ),
            (
                Action::Grant(grant("a", Role::Etcd, None)),
                PolicyError::EtcdScope,
            ),
            (
                Action::Grant(grant("a", Role::Read, Some(2))),
                PolicyError::NoKeyspace(2),
            ),
            (
                Action::Revoke(grant("a", Role::Read, None)),
                PolicyError::NoGrant("a".into()),
            ),
            (
                Action::RevokeCertificate("abc".into()),
                PolicyError::Fingerprint,
            ),
            (Action::AddToken(token(1000)), PolicyError::TokenLifetime),
            (
                Action::AddToken(token(u64::MAX)),
                PolicyError::TokenLifetime,
            ),
        ] {
            assert_eq!(change(&mut Policy::default(), "node", action), Err(error));
        }
    }

    #[test]
    fn the_size_of_the_policy_is_bounded() {
        let long = |number: usize| Grant {
            prefix: vec![0; PREFIX_BYTES_MAX].into(),
            ..grant(&number.to_string(), Role::Read, None)
        };
        let policy = &mut Policy {
            grants: (0..1000).map(long).collect(),
            ..Policy::default()
        };
        let added =
            (1000..1100).try_for_each(|number| change(policy, "node", Action::Grant(long(number))));
        assert_eq!(added, Err(PolicyError::TooLarge));
        change(policy, "node", Action::Revoke(long(0))).unwrap();
    }
}
