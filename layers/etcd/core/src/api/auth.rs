//! The calls of the Auth service, and the identity of a caller.

use super::front::Front;
use crate::auth::{Policy, ROOT, Rights, token};
use crate::error::{Error, Result};
use crate::ids::Revision;
use crate::limits::PASSWORD_BYTES_MAX;
use crate::node;
use crate::node::Requester;
use crate::proto::authpb::{Permission, permission};
use crate::proto::etcdserverpb::*;
use crate::proto::frontpb::auth_change::Kind as Change;
use crate::proto::frontpb::command::Kind;
use crate::proto::frontpb::{AuthChange, Identity, Login, User, identity};
use crate::state::State;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::sync::Arc;

/// Hashes and checks passwords. That is slow on purpose, so it happens outside the core, and before a command is queued.
pub trait Passwords: Sync {
    /// Returns a text that has the hash, its salt and its parameters.
    fn hash(&self, password: String) -> BoxFuture<'static, Result<String>>;
    fn matches(&self, password: String, hash: String) -> BoxFuture<'static, Result<bool>>;
}

/// What a call presents. A token counts before a certificate.
#[derive(Clone, Debug, Default)]
pub struct Credentials<'a> {
    pub token: Option<&'a [u8]>,
    /// The name in a verified client certificate.
    pub certificate: Option<&'a str>,
    /// True if the caller has no rights while authentication is disabled.
    pub must_be_user: bool,
    pub requester: Requester,
}

/// Declares a call that makes a change, and responds with only a header.
macro_rules! change {
    ($name:ident($request:ident: $kind:ty) -> $response:ident = $change:expr) => {
        pub async fn $name(&self, $request: $kind) -> Result<$response> {
            let header = self.change($change).await?;
            Ok($response { header })
        }
    };
}

impl Front {
    /// Returns a handle whose calls have the rights of a caller.
    pub fn called_with(&self, credentials: Credentials<'_>) -> Self {
        let kind = if let Some(token) = credentials.token {
            let state = self.node.state.read();
            Some(match token::verify(&state.head.secret, token) {
                Some((id, login)) if self.node.use_token(&state, id, &login) => {
                    identity::Kind::Login(login)
                }
                _ => identity::Kind::InvalidToken(true),
            })
        } else {
            let name = credentials.certificate.filter(|name| !name.is_empty());
            name.map(|name| identity::Kind::Certificate(name.to_owned()))
        };
        let must_be_user = credentials.must_be_user;
        let mut front = self.clone();
        front.requester = credentials.requester;
        if kind.is_some() || must_be_user {
            front.identity = Arc::new(Identity {
                kind,
                must_be_user,
                ..Identity::default()
            });
        }
        front
    }

    /// Returns whether authentication is enabled in the state that this front has applied.
    pub fn has_users(&self) -> bool {
        self.node.state.read().policy.is_enabled()
    }

    /// Waits until this front has applied every change that another one has acknowledged.
    pub async fn catch_up(&self) -> Result<()> {
        self.node.barrier().await.map(drop)
    }

    /// Checks the caller's rights on the applied state. A refusal stands only after a barrier, because this front may not
    /// have applied a grant that another one has acknowledged.
    pub(super) async fn authorize(
        &self,
        check: impl Fn(&Rights<'_>, &State) -> Result<()>,
    ) -> Result<()> {
        let attempt = || {
            let state = self.node.state.read();
            check(&state.policy.rights(&self.identity)?, &state)
        };
        if attempt().is_ok() {
            return Ok(());
        }
        self.node.barrier().await?;
        attempt()
    }

    /// Fails unless the caller is a user, or authentication is disabled.
    pub(super) async fn require_user(&self) -> Result<()> {
        self.authorize(|_, _| Ok(())).await
    }

    pub(super) async fn require_root(&self) -> Result<()> {
        self.authorize(|rights, _| rights.check_root()).await
    }

    async fn change(&self, change: Change) -> Result<Option<ResponseHeader>> {
        let kind = Kind::Auth(AuthChange { kind: Some(change) });
        let reply = node::execute(&self.node, &self.identity, &self.requester, kind).await?;
        Ok(self.node.header(Revision(reply.revision)))
    }

    async fn current_policy(&self) -> Result<Arc<Policy>> {
        self.node.barrier().await?;
        Ok(self.node.state.read().policy.clone())
    }

    /// Returns an empty hash for an empty password, with which nobody can log in.
    async fn hash(&self, password: String, passwords: &dyn Passwords) -> Result<String> {
        // The leader checks this again. Nobody else should be able to keep this front hashing.
        self.require_root().await?;
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(Error::PasswordTooLong);
        }
        if password.is_empty() {
            return Ok(String::new());
        }
        passwords.hash(password).await
    }

    pub async fn authenticate(
        &self,
        request: AuthenticateRequest,
        passwords: &dyn Passwords,
    ) -> Result<AuthenticateResponse> {
        let policy = self.current_policy().await?;
        // Clients that are given a password go on without one after this error.
        if !policy.is_enabled() {
            return Err(Error::AuthNotEnabled);
        }
        let user = policy.user(&request.name).ok_or(Error::AuthFailed)?;
        if user.has_no_password {
            return Err(Error::NoPasswordUser);
        }
        let hash = user.password_hash.clone();
        let could_match = !hash.is_empty() && request.password.len() <= PASSWORD_BYTES_MAX;
        if !could_match || !passwords.matches(request.password, hash).await? {
            return Err(Error::AuthFailed);
        }
        let state = self.node.state.read();
        let login = Login {
            user: request.name,
            // If the password has changed during the check, this token is already invalid.
            revision: policy.revision,
            expires_ms: self.node.token_end_ms(state.wall_ms()),
        };
        Ok(AuthenticateResponse {
            header: Some(state.header(self.node.member_id)),
            token: token::issue(&state.head.secret, &login),
        })
    }

    pub async fn auth_status(&self, _: AuthStatusRequest) -> Result<AuthStatusResponse> {
        let policy = self.current_policy().await?;
        Ok(AuthStatusResponse {
            header: self.current_header(),
            enabled: policy.is_enabled(),
            auth_revision: policy.revision,
        })
    }

    pub async fn user_add(
        &self,
        request: AuthUserAddRequest,
        passwords: &dyn Passwords,
    ) -> Result<AuthUserAddResponse> {
        refuse_hash(&request.hashed_password)?;
        let mut user = User {
            name: request.name,
            has_no_password: request.options.is_some_and(|options| options.no_password),
            ..User::default()
        };
        if !user.has_no_password {
            user.password_hash = self.hash(request.password, passwords).await?;
        }
        let header = self.change(Change::AddUser(user)).await?;
        Ok(AuthUserAddResponse { header })
    }

    pub async fn user_change_password(
        &self,
        request: AuthUserChangePasswordRequest,
        passwords: &dyn Passwords,
    ) -> Result<AuthUserChangePasswordResponse> {
        refuse_hash(&request.hashed_password)?;
        let user = User {
            name: request.name,
            password_hash: self.hash(request.password, passwords).await?,
            ..User::default()
        };
        let header = self.change(Change::SetPassword(user)).await?;
        Ok(AuthUserChangePasswordResponse { header })
    }

    change!(auth_enable(_request: AuthEnableRequest) -> AuthEnableResponse = Change::IsEnabled(true));
    change!(auth_disable(_request: AuthDisableRequest) -> AuthDisableResponse = Change::IsEnabled(false));
    change!(user_delete(request: AuthUserDeleteRequest) -> AuthUserDeleteResponse = Change::DeleteUser(request.name));
    change!(user_grant_role(request: AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse = Change::GrantRole(request));
    change!(user_revoke_role(request: AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse = Change::RevokeRole(request));
    change!(role_add(request: AuthRoleAddRequest) -> AuthRoleAddResponse = Change::AddRole(request.name));
    change!(role_delete(request: AuthRoleDeleteRequest) -> AuthRoleDeleteResponse = Change::DeleteRole(request.role));
    change!(role_grant_permission(request: AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse
        = Change::GrantPermission(request));
    change!(role_revoke_permission(request: AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse
        = Change::RevokePermission(request));

    pub async fn user_get(&self, request: AuthUserGetRequest) -> Result<AuthUserGetResponse> {
        let policy = self.current_policy().await?;
        let rights = policy.rights(&self.identity)?;
        rights.check_sees_user(&request.name)?;
        let user = policy.user(&request.name).ok_or(Error::UserNotFound)?;
        Ok(AuthUserGetResponse {
            header: self.current_header(),
            roles: user.roles.clone(),
        })
    }

    pub async fn user_list(&self, _: AuthUserListRequest) -> Result<AuthUserListResponse> {
        let policy = self.current_policy().await?;
        policy.rights(&self.identity)?.check_root()?;
        Ok(AuthUserListResponse {
            header: self.current_header(),
            users: policy.users().map(|user| user.name.clone()).collect(),
        })
    }

    pub async fn role_get(&self, request: AuthRoleGetRequest) -> Result<AuthRoleGetResponse> {
        let policy = self.current_policy().await?;
        let rights = policy.rights(&self.identity)?;
        rights.check_sees_role(&request.role)?;
        let role = policy.role(&request.role).ok_or(Error::RoleNotFound)?;
        let mut perm = role.permissions.clone();
        if role.name == ROOT {
            perm = vec![Permission {
                perm_type: permission::Type::Readwrite.into(),
                key: Bytes::new(),
                range_end: Bytes::from_static(&[0]),
            }];
        }
        let header = self.current_header();
        Ok(AuthRoleGetResponse { header, perm })
    }

    pub async fn role_list(&self, _: AuthRoleListRequest) -> Result<AuthRoleListResponse> {
        let policy = self.current_policy().await?;
        policy.rights(&self.identity)?.check_root()?;
        Ok(AuthRoleListResponse {
            header: self.current_header(),
            roles: policy.roles().map(|role| role.name.clone()).collect(),
        })
    }
}

fn refuse_hash(hashed_password: &str) -> Result<()> {
    if hashed_password.is_empty() {
        return Ok(());
    }
    Err(Error::Unimplemented(
        "yadkv: hashedPassword is not implemented: send the password itself",
    ))
}
