//! `etcdserverpb.Auth`. Passwords are hashed and checked on the member that receives them.

use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use kiva_etcd::auth::{ROOT, Rights};
use kiva_etcd::pb::auth_change::Change;
use kiva_etcd::pb::*;
use kiva_etcd::{EtcdError, EtcdResult};
use tonic::metadata::MetadataMap;
use tonic::{Request, Status};

use super::passwords::PASSWORDS;
use super::{EtcdService, Served, audit, respond, status};
use crate::host::token_key;

#[tonic::async_trait]
impl auth_server::Auth for EtcdService {
    async fn authenticate(
        &self,
        request: Request<AuthenticateRequest>,
    ) -> Served<AuthenticateResponse> {
        respond(self.log_in(request.into_inner()).await)
    }

    async fn auth_enable(&self, request: Request<AuthEnableRequest>) -> Served<AuthEnableResponse> {
        let key = token_key().map_err(status)?;
        respond(Ok(AuthEnableResponse {
            header: self.change(request, |_| Change::Enable(key)).await?,
        }))
    }

    async fn auth_disable(
        &self,
        request: Request<AuthDisableRequest>,
    ) -> Served<AuthDisableResponse> {
        respond(Ok(AuthDisableResponse { header: self.change(request, Change::Disable).await? }))
    }

    async fn auth_status(&self, request: Request<AuthStatusRequest>) -> Served<AuthStatusResponse> {
        let (header, auth) = self.read_auth(request.metadata(), |_| false).await.map_err(status)?;
        respond(Ok(AuthStatusResponse {
            header,
            enabled: auth.is_enabled,
            auth_revision: auth.revision,
        }))
    }

    async fn user_add(&self, request: Request<AuthUserAddRequest>) -> Served<AuthUserAddResponse> {
        let AuthUserAddRequest { name, password, options, hashed_password } =
            request.get_ref().clone();
        let password = if options.is_some_and(|options| options.no_password) {
            Bytes::new()
        } else {
            self.hash_password(request.metadata(), password, &hashed_password).await?
        };
        let user = User { name, password, roles: Vec::new(), options };
        respond(Ok(AuthUserAddResponse {
            header: self.change(request, |_| Change::UserAdd(user)).await?,
        }))
    }

    async fn user_change_password(
        &self,
        request: Request<AuthUserChangePasswordRequest>,
    ) -> Served<AuthUserChangePasswordResponse> {
        let AuthUserChangePasswordRequest { name, password, hashed_password } =
            request.get_ref().clone();
        let password = self.hash_password(request.metadata(), password, &hashed_password).await?;
        let user = User { name, password, ..Default::default() };
        respond(Ok(AuthUserChangePasswordResponse {
            header: self.change(request, |_| Change::UserChangePassword(user)).await?,
        }))
    }

    async fn user_get(&self, request: Request<AuthUserGetRequest>) -> Served<AuthUserGetResponse> {
        let name = &request.get_ref().name;
        let (header, auth) =
            self.read_auth(request.metadata(), |me| me.name == *name).await.map_err(status)?;
        let user = auth.users.get(name).ok_or(EtcdError::USER_NOT_FOUND);
        respond(user.map(|user| AuthUserGetResponse { header, roles: user.roles.clone() }))
    }

    async fn role_get(&self, request: Request<AuthRoleGetRequest>) -> Served<AuthRoleGetResponse> {
        let name = &request.get_ref().role;
        let (header, auth) = self
            .read_auth(request.metadata(), |me| me.roles.contains(name))
            .await
            .map_err(status)?;
        let role = auth.roles.get(name).ok_or(EtcdError::ROLE_NOT_FOUND).map_err(status)?;
        let all = Permission {
            perm_type: permission::Type::Readwrite.into(),
            key: Bytes::new(),
            range_end: "\0".into(),
        };
        respond(Ok(AuthRoleGetResponse {
            header,
            perm: if name == ROOT { vec![all] } else { role.key_permission.clone() },
        }))
    }

    async fn user_list(
        &self,
        request: Request<AuthUserListRequest>,
    ) -> Served<AuthUserListResponse> {
        let (header, auth) = self.read_auth(request.metadata(), |_| false).await.map_err(status)?;
        respond(Ok(AuthUserListResponse { header, users: auth.users.keys().cloned().collect() }))
    }

    async fn role_list(
        &self,
        request: Request<AuthRoleListRequest>,
    ) -> Served<AuthRoleListResponse> {
        let (header, auth) = self.read_auth(request.metadata(), |_| false).await.map_err(status)?;
        respond(Ok(AuthRoleListResponse { header, roles: auth.roles.keys().cloned().collect() }))
    }

    async fn user_delete(
        &self,
        request: Request<AuthUserDeleteRequest>,
    ) -> Served<AuthUserDeleteResponse> {
        respond(Ok(AuthUserDeleteResponse {
            header: self.change(request, Change::UserDelete).await?,
        }))
    }

    async fn user_grant_role(
        &self,
        request: Request<AuthUserGrantRoleRequest>,
    ) -> Served<AuthUserGrantRoleResponse> {
        respond(Ok(AuthUserGrantRoleResponse {
            header: self.change(request, Change::UserGrantRole).await?,
        }))
    }

    async fn user_revoke_role(
        &self,
        request: Request<AuthUserRevokeRoleRequest>,
    ) -> Served<AuthUserRevokeRoleResponse> {
        respond(Ok(AuthUserRevokeRoleResponse {
            header: self.change(request, Change::UserRevokeRole).await?,
        }))
    }

    async fn role_add(&self, request: Request<AuthRoleAddRequest>) -> Served<AuthRoleAddResponse> {
        respond(Ok(AuthRoleAddResponse { header: self.change(request, Change::RoleAdd).await? }))
    }

    async fn role_delete(
        &self,
        request: Request<AuthRoleDeleteRequest>,
    ) -> Served<AuthRoleDeleteResponse> {
        respond(Ok(AuthRoleDeleteResponse {
            header: self.change(request, Change::RoleDelete).await?,
        }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<AuthRoleGrantPermissionRequest>,
    ) -> Served<AuthRoleGrantPermissionResponse> {
        respond(Ok(AuthRoleGrantPermissionResponse {
            header: self.change(request, Change::RoleGrantPermission).await?,
        }))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<AuthRoleRevokePermissionRequest>,
    ) -> Served<AuthRoleRevokePermissionResponse> {
        respond(Ok(AuthRoleRevokePermissionResponse {
            header: self.change(request, Change::RoleRevokePermission).await?,
        }))
    }
}

impl EtcdService {
    async fn change<T>(
        &self,
        request: Request<T>,
        change: impl FnOnce(T) -> Change,
    ) -> Result<Option<ResponseHeader>, Status> {
        let (caller, request) = self.open(request).await?;
        let change = change(request);
        let summary = summary(&change);
        let op = Op::Auth(AuthChange { change: Some(change) });
        let result = self.member.execute(&caller, op).await;
        audit::etcd_change(&caller.user, &summary, result.as_ref().err());
        Ok(self.member.header(result.map_err(status)?.revision))
    }

    /// Returns users and roles to root, and to a user that satisfies `is_allowed`.
    async fn read_auth(
        &self,
        metadata: &MetadataMap,
        is_allowed: impl FnOnce(&User) -> bool,
    ) -> EtcdResult<(Option<ResponseHeader>, Arc<AuthState>)> {
        let caller = self.caller(metadata).await?;
        let view = self.member.linearizable_view().await?;
        let auth = self.member.auth(&view)?;
        Rights::of(&auth, &caller)?.check_root_or(is_allowed)?;
        Ok((self.header(&view), auth))
    }

    async fn hash_password(
        &self,
        metadata: &MetadataMap,
        plain: String,
        hashed: &str,
    ) -> Result<Bytes, Status> {
        // Checked first, because hashing is slow by design.
        self.read_auth(metadata, |_| false).await.map_err(status)?;
        let cost = self.host.config.bcrypt_cost;
        let hash = match plain.is_empty() && !hashed.is_empty() {
            true => BASE64_STANDARD
                .decode(hashed)
                .map_err(|_| EtcdError::other("hashedPassword is not base64")),
            false if plain.len() > 72 => {
                Err(EtcdError::other("bcrypt: password length exceeds 72 bytes"))
            }
            false => {
                let hashed = PASSWORDS.run(move || bcrypt::hash(plain, cost)).await;
                hashed.and_then(|hash| hash.map(String::into_bytes).map_err(EtcdError::other))
            }
        };
        hash.map(Bytes::from).map_err(status)
    }

    async fn log_in(&self, request: AuthenticateRequest) -> EtcdResult<AuthenticateResponse> {
        let view = self.member.linearizable_view().await?;
        let auth = Some(self.member.auth(&view)?)
            .filter(|auth| auth.is_enabled)
            .ok_or(EtcdError::AUTH_NOT_ENABLED)?;
        let Some(user) = auth.users.get(&request.name) else {
            audit::failed_login(None);
            return Err(EtcdError::AUTH_FAILED);
        };
        let header = self.header(&view);
        // The wait may be long, and a view pins files and memtables.
        drop(view);
        let hash = String::from_utf8_lossy(&user.password).into_owned();
        let verify = move || bcrypt::verify(request.password, &hash).unwrap_or(false);
        if !PASSWORDS.run(verify).await? {
            audit::failed_login(Some(&user.name));
            return Err(EtcdError::AUTH_FAILED);
        }
        Ok(AuthenticateResponse { header, token: self.member.issue_token(&auth, user) })
    }
}

/// Describes a change for the audit log, without passwords and keys.
fn summary(change: &Change) -> String {
    match change {
        Change::Enable(_) => "enable authentication".to_owned(),
        Change::Replace(_) => "replace all users and roles".to_owned(),
        Change::Disable(_) => "disable authentication".to_owned(),
        Change::UserAdd(it) => format!("add user {:.100}", it.name),
        Change::UserChangePassword(it) => format!("change the password of {:.100}", it.name),
        Change::UserDelete(it) => format!("delete user {:.100}", it.name),
        Change::UserGrantRole(it) => format!("grant role {:.100} to {:.100}", it.role, it.user),
        Change::UserRevokeRole(it) => format!("revoke role {:.100} from {:.100}", it.role, it.name),
        Change::RoleAdd(it) => format!("add role {:.100}", it.name),
        Change::RoleDelete(it) => format!("delete role {:.100}", it.role),
        Change::RoleGrantPermission(it) => format!("grant a permission to {:.100}", it.name),
        Change::RoleRevokePermission(it) => format!("revoke a permission from {:.100}", it.role),
    }
}
