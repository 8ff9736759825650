//! Turns a change of users or roles into the records of its rows.

use super::policy::{Policy, ROOT};
use crate::error::{Error, Result};
use crate::index::Span;
use crate::limits::{AUTH_BYTES_MAX, AUTH_RECORD_BYTES_MAX, TOKEN_USES_MAX};
use crate::proto::authpb::Permission;
use crate::proto::authpb::permission::Type;
use crate::proto::etcdserverpb::{
    AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserGrantRoleRequest,
    AuthUserRevokeRoleRequest,
};
use crate::proto::frontpb::auth_change::Kind as Change;
use crate::proto::frontpb::auth_record::Kind;
use crate::proto::frontpb::{AuthRecord, Role, User};
use bytes::Bytes;
use prost::Message;

/// Returns no record if the change has no effect. A removal comes last, because any later record would replace it.
pub(crate) fn records(policy: &Policy, change: &Change) -> Result<Vec<AuthRecord>> {
    // As in etcd, neither enabling nor using a token changes the revision.
    let keeps_revision = matches!(change, Change::IsEnabled(true) | Change::TokenUses(_));
    let revision = policy.revision + u64::from(!keeps_revision);
    let kinds = match change {
        Change::IsEnabled(is_enabled) => switch(policy, *is_enabled)?,
        Change::AddUser(user) => vec![add_user(policy, user, revision)?],
        Change::SetPassword(user) => vec![set_password(policy, user, revision)?],
        Change::DeleteUser(name) => vec![delete_user(policy, name)?],
        Change::GrantRole(request) => grant_role(policy, request)?,
        Change::RevokeRole(request) => vec![revoke_role(policy, request)?],
        Change::AddRole(name) => vec![add_role(policy, name)?],
        Change::DeleteRole(name) => delete_role(policy, name)?,
        Change::GrantPermission(request) => vec![grant_permission(policy, request)?],
        Change::RevokePermission(request) => vec![revoke_permission(policy, request)?],
        Change::TokenUses(uses) => {
            if policy.uses.count_at(uses.now_ms) + uses.tokens.len() > TOKEN_USES_MAX {
                return Err(Error::TooManyRequests);
            }
            vec![Kind::TokenUses(uses.clone())]
        }
    };
    let records = Vec::from_iter(kinds.into_iter().map(|kind| AuthRecord {
        revision,
        kind: Some(kind),
    }));
    // Rights can always be taken away, and passwords be changed.
    let grows = matches!(
        change,
        Change::AddUser(_) | Change::GrantRole(_) | Change::AddRole(_) | Change::GrantPermission(_)
    );
    let bytes: usize = records.iter().map(Message::encoded_len).sum();
    if grows && (bytes > AUTH_RECORD_BYTES_MAX || policy.bytes + bytes > AUTH_BYTES_MAX) {
        return Err(Error::AuthTooLarge);
    }
    Ok(records)
}

fn user(policy: &Policy, name: &str) -> Result<User> {
    policy.user(name).cloned().ok_or(Error::UserNotFound)
}

fn role(policy: &Policy, name: &str) -> Result<Role> {
    policy.role(name).cloned().ok_or(Error::RoleNotFound)
}

/// Refuses a change that would leave nobody who can manage the users.
fn keep_root(policy: &Policy, removes_root: bool) -> Result<()> {
    if removes_root && policy.is_enabled() {
        return Err(Error::InvalidAuthManagement);
    }
    Ok(())
}

fn switch(policy: &Policy, is_enabled: bool) -> Result<Vec<Kind>> {
    if is_enabled == policy.is_enabled() {
        return Ok(Vec::new());
    }
    // Without a root user that has the root role, nobody could manage the users or disable authentication again.
    if is_enabled {
        let root = policy.user(ROOT).ok_or(Error::RootUserMissing)?;
        if !root.roles.iter().any(|role| role == ROOT) {
            return Err(Error::RootRoleMissing);
        }
    }
    Ok(vec![Kind::IsEnabled(is_enabled)])
}

fn add_user(policy: &Policy, wanted: &User, revision: u64) -> Result<Kind> {
    if wanted.name.is_empty() {
        return Err(Error::UserEmpty);
    }
    if policy.user(&wanted.name).is_some() {
        return Err(Error::UserExists);
    }
    Ok(Kind::User(User {
        password_revision: revision,
        ..wanted.clone()
    }))
}

fn set_password(policy: &Policy, wanted: &User, revision: u64) -> Result<Kind> {
    let mut user = user(policy, &wanted.name)?;
    // etcd reports success, and ignores the password.
    if user.has_no_password {
        return Err(Error::NoPasswordUser);
    }
    user.password_hash.clone_from(&wanted.password_hash);
    // This ends the tokens that were issued for the old password.
    user.password_revision = revision;
    Ok(Kind::User(user))
}

fn delete_user(policy: &Policy, name: &str) -> Result<Kind> {
    keep_root(policy, name == ROOT)?;
    Ok(Kind::RemovedUser(user(policy, name)?.name))
}

fn grant_role(policy: &Policy, request: &AuthUserGrantRoleRequest) -> Result<Vec<Kind>> {
    let mut user = user(policy, &request.user)?;
    if request.role != ROOT && policy.role(&request.role).is_none() {
        return Err(Error::RoleNotFound);
    }
    let Err(place) = user.roles.binary_search(&request.role) else {
        return Ok(Vec::new());
    };
    user.roles.insert(place, request.role.clone());
    Ok(vec![Kind::User(user)])
}

fn without_role(user: &User, name: &str) -> Option<Kind> {
    let place = user.roles.iter().position(|role| role == name)?;
    let mut user = user.clone();
    user.roles.remove(place);
    Some(Kind::User(user))
}

fn revoke_role(policy: &Policy, request: &AuthUserRevokeRoleRequest) -> Result<Kind> {
    keep_root(policy, request.name == ROOT && request.role == ROOT)?;
    without_role(&user(policy, &request.name)?, &request.role).ok_or(Error::RoleNotGranted)
}

fn add_role(policy: &Policy, name: &str) -> Result<Kind> {
    if name.is_empty() {
        return Err(Error::RoleEmpty);
    }
    if policy.role(name).is_some() {
        return Err(Error::RoleExists);
    }
    Ok(Kind::Role(Role {
        name: name.to_owned(),
        permissions: Vec::new(),
    }))
}

fn delete_role(policy: &Policy, name: &str) -> Result<Vec<Kind>> {
    keep_root(policy, name == ROOT)?;
    let removal = Kind::RemovedRole(role(policy, name)?.name);
    // A later role of the same name must not reach its former users.
    let users = policy.users().filter_map(|user| without_role(user, name));
    Ok(users.chain([removal]).collect())
}

fn grant_permission(policy: &Policy, request: &AuthRoleGrantPermissionRequest) -> Result<Kind> {
    let wanted = request.perm.as_ref().ok_or(Error::PermissionNotGiven)?;
    let is_empty = wanted.key.is_empty() || Span::new(&wanted.key, &wanted.range_end).is_empty();
    if is_empty || Type::try_from(wanted.perm_type).is_err() {
        return Err(Error::InvalidAuthManagement);
    }
    let mut role = role(policy, &request.name)?;
    let permissions = &mut role.permissions;
    permissions.retain(|one| one.key != wanted.key || one.range_end != wanted.range_end);
    let place = permissions.partition_point(|one| one.key <= wanted.key);
    // The request's keys are parts of a whole message, which the policy should not keep alive.
    let permission = Permission {
        perm_type: wanted.perm_type,
        key: Bytes::copy_from_slice(&wanted.key),
        range_end: Bytes::copy_from_slice(&wanted.range_end),
    };
    permissions.insert(place, permission);
    Ok(Kind::Role(role))
}

fn revoke_permission(policy: &Policy, request: &AuthRoleRevokePermissionRequest) -> Result<Kind> {
    let mut role = role(policy, &request.role)?;
    let is_meant = |one: &Permission| one.key == request.key && one.range_end == request.range_end;
    let place = role.permissions.iter().position(is_meant);
    role.permissions
        .remove(place.ok_or(Error::PermissionNotGranted)?);
    Ok(Kind::Role(role))
}
