//! `kiva ctl user`, `role` and `auth`: users, their roles, and permissions on key ranges.

use bytes::Bytes;
use clap::{Args, Subcommand, ValueEnum};
use kiva_auth::{ADMIN, AuthChange, AuthPolicy, Grant, GrantedKeys, POLICY_PATH, Permission};
use kiva_base::KeyRange;
use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_console::connection::ConnectionArgs;
use kiva_console::encoding::{Encoding, EncodingArgs};
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, Table, note, printable};
use kiva_console::range::{RangeArgs, range_of_flags, refuse_empty};
use serde_json::json;

use super::http::JsonClient;
use super::region::bound;

/// Subcommands of `kiva ctl user`.
#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Show all users with their roles
    List,
    /// Add a user
    Add {
        /// Common name (CN) of the user's certificate
        user: String,
    },
    /// Remove a user
    Remove {
        /// Name of the user
        user: String,
    },
    /// Give a role to a user
    Grant(UserRole),
    /// Take a role from a user
    Revoke(UserRole),
}

/// User with one role.
#[derive(Debug, Args)]
pub(crate) struct UserRole {
    /// Name of the user
    user: String,
    /// Name of the role; admin may do everything
    role: String,
}

/// Subcommands of `kiva ctl role`.
#[derive(Debug, Subcommand)]
pub(crate) enum RoleCommand {
    /// Show all roles with their permissions
    List(EncodingArgs),
    /// Add a role
    Add {
        /// Name of the role
        role: String,
    },
    /// Remove a role, also from its users
    Remove {
        /// Name of the role
        role: String,
    },
    /// Let a role read or write a range of keys
    Grant(GrantArgs),
    /// Take back a permission, named as it was granted
    Revoke(GrantArgs),
}

/// Permission of a role on a range.
#[derive(Debug, Args)]
pub(crate) struct GrantArgs {
    /// Name of the role
    role: String,
    #[command(flatten)]
    access: AccessArgs,
    #[command(flatten)]
    range: RangeArgs,
    /// All keys before the given one
    #[arg(long, value_name = "KEY", conflicts_with_all = ["start", "end", "prefix"])]
    before: Option<String>,
}

/// Permission on a kind of keys.
#[derive(Debug, Args)]
pub(crate) struct AccessArgs {
    /// Permission
    permission: PermissionArg,
    /// Only raw keys [default: both kinds]
    #[arg(long, conflicts_with = "txn")]
    raw: bool,
    /// Only transactional keys
    #[arg(long)]
    txn: bool,
    #[command(flatten)]
    encoding: EncodingArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum PermissionArg {
    Read,
    Write,
    Readwrite,
}

/// Subcommands of `kiva ctl auth`.
#[derive(Debug, Subcommand)]
pub(crate) enum AuthCommand {
    /// Show whether users and roles are enforced
    Status,
    /// Enforce users and roles; needs TLS, and a user with the role admin
    Enable,
    /// Let every accepted certificate use all keys again
    Disable,
    /// Tell whether the roles of a user allow access to a key; exit status 1 if not
    Can {
        /// Name of the user
        user: String,
        #[command(flatten)]
        access: AccessArgs,
        /// Key
        key: String,
    },
}

/// Runs `kiva ctl user`.
pub(crate) async fn run_user(
    command: UserCommand,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let change = match command {
        UserCommand::List => return list_users(&policy(connection).await?, out),
        UserCommand::Add { user } => AuthChange::AddUser { user },
        UserCommand::Remove { user } => AuthChange::RemoveUser { user },
        UserCommand::Grant(UserRole { user, role }) => AuthChange::GrantRole { user, role },
        UserCommand::Revoke(UserRole { user, role }) => AuthChange::RevokeRole { user, role },
    };
    apply(&change, connection, out).await
}

/// Runs `kiva ctl role`.
pub(crate) async fn run_role(
    command: RoleCommand,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let change = match command {
        RoleCommand::List(it) => return list_roles(&policy(connection).await?, it.get(), out),
        RoleCommand::Add { role } => AuthChange::AddRole { role },
        RoleCommand::Remove { role } => AuthChange::RemoveRole { role },
        RoleCommand::Grant(it) => {
            let range = it.range(RangeArgs::explicit)?;
            let grants = it.grants(&range, connection).await?;
            // An unset shell variable without quotes leaves no trace in the arguments.
            if range.end().is_empty() {
                let keys = if range.start().is_empty() { "" } else { " from its start on" };
                let scope = if connection.api_version() == ApiVersion::V2 {
                    " of its keyspace"
                } else {
                    ""
                };
                note(&format!("this grant covers all keys{scope}{keys}"));
            }
            AuthChange::Grant { grants, role: it.role }
        }
        RoleCommand::Revoke(it) => {
            let range = it.range(RangeArgs::get)?;
            AuthChange::Revoke { grants: it.grants(&range, connection).await?, role: it.role }
        }
    };
    apply(&change, connection, out).await
}

/// Runs `kiva ctl auth`.
pub(crate) async fn run_auth(
    command: AuthCommand,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    match command {
        AuthCommand::Enable => apply(&AuthChange::Enable, connection, out).await,
        AuthCommand::Disable => apply(&AuthChange::Disable, connection, out).await,
        AuthCommand::Status => {
            let AuthPolicy { is_enabled, version, .. } = policy(connection).await?;
            let text = || if is_enabled { "enabled" } else { "disabled" }.to_owned();
            out.answer(&json!({ "is_enabled": is_enabled, "version": version }), text)?;
            Ok(ExitStatus::Done)
        }
        AuthCommand::Can { user, access, key } => can(&user, &access, &key, connection, out).await,
    }
}

async fn policy(connection: &ConnectionArgs) -> Result<AuthPolicy, CliError> {
    let json = JsonClient::new(connection)?.send(POLICY_PATH, None).await?;
    serde_json::from_value(json)
        .map_err(|error| CliError::refused(format!("unreadable users: {error}")))
}

async fn apply(
    change: &AuthChange,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let answer = JsonClient::new(connection)?.send(POLICY_PATH, Some(&json!(change))).await?;
    if out.is_json() {
        out.object(&answer)?;
    }
    for kind in ["stores", "members"] {
        let behind = &answer[format!("{kind}_behind")];
        if behind.as_array().is_some_and(|ids| !ids.is_empty()) {
            note(&format!(
                "the {kind} {behind} have not confirmed the change yet, and may act on the earlier \
                 rights until they reach the scheduler"
            ));
        }
    }
    Ok(ExitStatus::Done)
}

async fn can(
    user: &str,
    access: &AccessArgs,
    key: &str,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let key = access.encoding.get().parse(key).map_err(CliError::usage)?;
    let policy = policy(connection).await?;
    let rights = policy.rights_of(user).unwrap_or_default();
    let mut answers = Vec::new();
    for mode in access.modes() {
        let key = [&key_prefix(mode, connection).await?[..], &key].concat();
        let is_allowed = rights.allows_key(mode, access.permission(), &key);
        let text = || format!("{mode}: {}", if is_allowed { "yes" } else { "no" });
        out.answer(&json!({ "keys": GrantedKeys::from(mode), "is_allowed": is_allowed }), text)?;
        answers.push(is_allowed);
    }
    if !policy.is_enabled {
        note("users and roles are not enforced before `kiva ctl auth enable`");
    }
    Ok(if answers.contains(&false) { ExitStatus::Refused } else { ExitStatus::Done })
}

impl AccessArgs {
    fn permission(&self) -> Permission {
        match self.permission {
            PermissionArg::Read => Permission::Read,
            PermissionArg::Write => Permission::Write,
            PermissionArg::Readwrite => Permission::ReadWrite,
        }
    }

    fn modes(&self) -> impl Iterator<Item = KeyMode> + use<> {
        [(!self.txn).then_some(KeyMode::Raw), (!self.raw).then_some(KeyMode::Txn)]
            .into_iter()
            .flatten()
    }
}

impl GrantArgs {
    /// Returns the range of `--before`, or else the one that `parse` finds in the other arguments.
    fn range(
        &self,
        parse: fn(&RangeArgs, Encoding) -> Result<KeyRange, CliError>,
    ) -> Result<KeyRange, CliError> {
        let encoding = self.access.encoding.get();
        refuse_empty("end", &self.before, encoding)?;
        match self.before {
            Some(_) => range_of_flags(&None, &None, &self.before, encoding),
            None => parse(&self.range, encoding),
        }
    }

    async fn grants(
        &self,
        range: &KeyRange,
        connection: &ConnectionArgs,
    ) -> Result<Vec<Grant>, CliError> {
        let mut grants = Vec::new();
        for mode in self.access.modes() {
            let prefix = key_prefix(mode, connection).await?;
            let within = |key: &[u8]| Bytes::from([&prefix[..], key].concat());
            let end = if range.end().is_empty() {
                KeyRange::prefix(prefix.clone()).end().clone()
            } else {
                within(range.end())
            };
            let keys = mode.into();
            let permission = self.access.permission();
            grants.push(Grant { keys, start: within(range.start()), end, permission });
        }
        Ok(grants)
    }
}

/// Returns what clients put before their keys: with API version 2, the mode and the keyspace.
async fn key_prefix(mode: KeyMode, connection: &ConnectionArgs) -> Result<Vec<u8>, CliError> {
    let scheduler = connection.connect(connection.options()).await?.scheduler();
    if connection.api_version() != ApiVersion::V2 {
        return Ok(Vec::new());
    }
    let keyspaces = scheduler.keyspaces().await?;
    let keyspace = keyspaces.iter().find(|it| it.name == connection.keyspace);
    let id = keyspace.ok_or_else(|| CliError::refused("no such keyspace"))?.id;
    let [_, id @ ..] = id.to_be_bytes();
    Ok([&[if mode == KeyMode::Raw { b'r' } else { b'x' }], &id[..]].concat())
}

fn list_users(policy: &AuthPolicy, out: &mut Output) -> Result<ExitStatus, CliError> {
    let mut table = Table::new(&["user", "roles"]);
    for (user, roles) in &policy.users {
        if out.is_json() {
            out.object(&json!({ "user": user, "roles": roles }))?
        } else {
            table.row([printable(user), printable(&Vec::from_iter(roles.clone()).join(", "))])
        }
    }
    out.table(&table)?;
    Ok(ExitStatus::Done)
}

fn list_roles(
    policy: &AuthPolicy,
    encoding: Encoding,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    if out.is_json() {
        for (role, grants) in &policy.roles {
            out.object(&json!({ "role": role, "grants": grants }))?;
        }
        return Ok(ExitStatus::Done);
    }
    let mut table = Table::new(&["role", "permission", "keys", "start", "end"]);
    table.row([ADMIN.into(), "everything".into()]);
    for (role, grants) in &policy.roles {
        if grants.is_empty() {
            table.row([printable(role), "nothing".into()]);
        }
        for Grant { keys, start, end, permission } in grants {
            let keys = if *keys == GrantedKeys::Raw { "raw" } else { "txn" };
            let start = bound(start, "-∞", encoding);
            let end = bound(end, "+∞", encoding);
            table.row([printable(role), permission.name().into(), keys.into(), start, end]);
        }
    }
    out.table(&table)?;
    Ok(ExitStatus::Done)
}
