//! Reads etcd's users and roles. etcd does not reveal the hashes of their passwords.

use super::source::{Source, call};
use crate::auth::Policy;
use crate::error::{Error, Result};
use crate::proto::etcdserverpb::{
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleListRequest, AuthRoleListResponse,
    AuthUserGetRequest, AuthUserGetResponse, AuthUserListRequest, AuthUserListResponse,
    AuthenticateRequest, AuthenticateResponse,
};
use crate::proto::frontpb::auth_record::Kind;
use crate::proto::frontpb::{Role, User};
use std::collections::BTreeMap;

/// The user as whom the import reads etcd. That user keeps the password, and can then set the others'.
pub struct SourceLogin {
    pub user: String,
    pub password_hash: String,
}

pub(super) struct Users {
    pub(super) is_enabled: bool,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Role>,
}

/// Fails unless the import may read everything.
pub(super) async fn read(source: &dyn Source, login: Option<&SourceLogin>) -> Result<Users> {
    let mut users = BTreeMap::new();
    let path = "/etcdserverpb.Auth/UserList";
    let listed: AuthUserListResponse = call(source, path, AuthUserListRequest {}).await?;
    for name in listed.users {
        let request = AuthUserGetRequest { name: name.clone() };
        let mut found: AuthUserGetResponse =
            call(source, "/etcdserverpb.Auth/UserGet", request).await?;
        found.roles.sort();
        let own = login.filter(|login| login.user == name);
        let user = User {
            name: name.clone(),
            roles: found.roles,
            password_hash: own.map(|own| own.password_hash.clone()).unwrap_or_default(),
            ..User::default()
        };
        users.insert(name, user);
    }
    let mut roles = BTreeMap::new();
    let path = "/etcdserverpb.Auth/RoleList";
    let listed: AuthRoleListResponse = call(source, path, AuthRoleListRequest {}).await?;
    for name in listed.roles {
        let request = AuthRoleGetRequest { role: name.clone() };
        let found: AuthRoleGetResponse =
            call(source, "/etcdserverpb.Auth/RoleGet", request).await?;
        let role = Role {
            name: name.clone(),
            permissions: found.perm,
        };
        roles.insert(name, role);
    }
    Ok(Users {
        is_enabled: is_enabled(source).await?,
        users,
        roles,
    })
}

/// etcd 3.4 has no `AuthStatus`, but refuses a login without a name differently while authentication is disabled.
async fn is_enabled(source: &dyn Source) -> Result<bool> {
    let path = "/etcdserverpb.Auth/Authenticate";
    match call::<AuthenticateResponse>(source, path, AuthenticateRequest::default()).await {
        Err(error) if error.to_string() == Error::AuthNotEnabled.to_string() => Ok(false),
        Err(error) if error.to_string() != Error::AuthFailed.to_string() => Err(error),
        _ => Ok(true),
    }
}

impl Users {
    /// Returns the records that make a policy equal to these users and roles.
    pub(super) fn into_changes(self, policy: &Policy) -> Vec<Kind> {
        let mut changes = Vec::new();
        for user in policy.users() {
            if !self.users.contains_key(&user.name) {
                changes.push(Kind::RemovedUser(user.name.clone()));
            }
        }
        for role in policy.roles() {
            if !self.roles.contains_key(&role.name) {
                changes.push(Kind::RemovedRole(role.name.clone()));
            }
        }
        let users = self.users.into_values();
        let users = users.filter(|user| policy.user(&user.name) != Some(user));
        changes.extend(users.map(Kind::User));
        let roles = self.roles.into_values();
        let roles = roles.filter(|role| policy.role(&role.name) != Some(role));
        changes.extend(roles.map(Kind::Role));
        // The keys must not be open on the fronts if they were protected on etcd.
        if self.is_enabled != policy.is_enabled() {
            changes.push(Kind::IsEnabled(self.is_enabled));
        }
        changes
    }
}
