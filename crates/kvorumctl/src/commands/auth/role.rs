//! `role`: manages roles and their permissions on keys.

use bytes::Bytes;
use clap::{Args, Subcommand};
use client::prefix_end;
use prost::Message as _;
use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGetResponse,
    AuthRoleGrantPermissionRequest, AuthRoleListRequest, AuthRoleRevokePermissionRequest,
};
use serde_json::Value;
use std::ffi::OsString;

use crate::commands::support::common::{self, NoArguments, TextReply, key_range, single_arg};
use crate::commands::support::slips;
use crate::error::{CliError, CliResult};
use crate::output::{Fields, Output, Printable, message_to_json};
use crate::session::Session;

/// The end of an open range.
const OPEN_END: &[u8] = b"\0";

#[derive(Debug, Subcommand)]
pub(crate) enum RoleCommand {
    /// Add a role.
    Add(AddRoleArgs),
    /// Delete a role.
    Delete(RoleArgs),
    /// Show the permissions of a role.
    Get(RoleArgs),
    /// List all roles.
    List(NoArguments),
    /// Grant a permission on a key or a range; TYPE is read, write or readwrite.
    GrantPermission(PermissionArgs),
    /// Revoke a permission; leave out TYPE.
    RevokePermission(PermissionArgs),
}

#[derive(Debug, Args)]
pub(crate) struct RoleArgs {
    #[arg(value_name = "ROLE")]
    args: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct AddRoleArgs {
    #[arg(value_name = "ROLE")]
    args: Vec<String>,
    /// Succeed if the role exists.
    #[arg(long)]
    if_not_exists: bool,
}

#[derive(Debug, Args)]
pub(crate) struct PermissionArgs {
    #[arg(value_name = "ROLE [TYPE] KEY [RANGE_END]")]
    args: Vec<OsString>,
    /// All keys with this prefix.
    #[arg(long)]
    prefix: bool,
    /// All keys from this one on.
    #[arg(long)]
    from_key: bool,
}

/// A role with its permissions.
pub(crate) struct RoleOutput {
    pub(crate) role: String,
    pub(crate) response: AuthRoleGetResponse,
}

impl RoleCommand {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        match self {
            Self::Add(AddRoleArgs { args, if_not_exists }) => {
                let name = single_arg(&args, "role add command requires role name as its argument")?;
                let request = AuthRoleAddRequest { name: name.clone() };
                let Some(response) = session.add(request, if_not_exists).await? else { return Ok(()) };
                let kind = "etcdserverpb.AuthRoleAddResponse";
                session.show(&TextReply::new(
                    format!("Role {name} created"),
                    kind,
                    response.header,
                    &response,
                ))
            }
            Self::Delete(RoleArgs { args }) => {
                let role = single_arg(&args, "role delete command requires role name as its argument")?;
                let response = session.call(AuthRoleDeleteRequest { role: role.clone() }).await?;
                let kind = "etcdserverpb.AuthRoleDeleteResponse";
                session.show(&TextReply::new(
                    format!("Role {role} deleted"),
                    kind,
                    response.header,
                    &response,
                ))
            }
            Self::Get(RoleArgs { args }) => {
                let role = single_arg(&args, "role get command requires role name as its argument")?;
                let response = session.call(AuthRoleGetRequest { role: role.clone() }).await?;
                session.show(&RoleOutput { role, response })
            }
            Self::List(NoArguments { args }) => {
                if !args.is_empty() {
                    return Err(CliError::bad_arguments("role list command requires no arguments"));
                }
                let response = session.call(AuthRoleListRequest {}).await?;
                let kind = "etcdserverpb.AuthRoleListResponse";
                let text = TextReply::new(response.roles.join("\n"), kind, response.header, &response);
                session.show(&text.with_list("Roles", &response.roles))
            }
            Self::GrantPermission(range) => grant_permission(session, &range).await,
            Self::RevokePermission(range) => revoke_permission(session, &range).await,
        }
    }
}

async fn grant_permission(session: &Session, range: &PermissionArgs) -> CliResult {
    let [role, kind, keys @ ..] = range.args.as_slice() else { return Err(grant_usage_error()) };
    if keys.is_empty() {
        return Err(grant_usage_error());
    }
    let (role, kind) = (role.to_string_lossy().into_owned(), kind.to_string_lossy());
    let kind = match kind.to_ascii_lowercase().as_str() {
        "read" => Type::Read,
        "write" => Type::Write,
        "readwrite" => Type::Readwrite,
        _ => return Err(CliError::bad_arguments(format!("invalid permission type: {kind}"))),
    };
    let (key, range_end) = range.key_range(keys)?;
    let perm = Some(Permission { perm_type: kind.into(), key, range_end });
    let reply = session.call(AuthRoleGrantPermissionRequest { name: role.clone(), perm }).await?;
    let kind = "etcdserverpb.AuthRoleGrantPermissionResponse";
    session.show(&TextReply::new(format!("Role {role} updated"), kind, reply.header, &reply))
}

fn grant_usage_error() -> CliError {
    CliError::bad_arguments(
        "role grant command requires role name, permission type, and key [endkey] as its argument",
    )
}

async fn revoke_permission(session: &Session, range: &PermissionArgs) -> CliResult {
    let (role, keys) = match range.args.split_first() {
        Some((role, keys)) if !keys.is_empty() => (role.to_string_lossy().into_owned(), keys),
        _ => {
            let text = "role revoke-permission command requires role name and key [endkey] as its argument";
            return Err(CliError::bad_arguments(text));
        }
    };
    let (key, range_end) = range.key_range(keys)?;
    let key_text = keys.first().map_or_default(|given| given.to_string_lossy());
    let what = match range_end.as_ref() {
        [] => format!("key {key_text}"),
        OPEN_END => format!("range [{key_text}, <open ended>"),
        end => format!("range [{key_text}, {})", String::from_utf8_lossy(end)),
    };
    let request = AuthRoleRevokePermissionRequest { role: role.clone(), key, range_end };
    let reply = session.call(request).await?;
    let kind = "etcdserverpb.AuthRoleRevokePermissionResponse";
    let sentence = format!("Permission of {what} is revoked from role {role}");
    session.show(&TextReply::new(sentence, kind, reply.header, &reply))
}

impl PermissionArgs {
    fn key_range(&self, keys: &[OsString]) -> Result<(Bytes, Bytes), CliError> {
        let bytes = |key: &OsString| common::arg_bytes(key.clone());
        if self.prefix && self.from_key {
            return Err(CliError::bad_arguments("--from-key and --prefix flags are mutually exclusive"));
        }
        let has_first_key = keys.first().is_some_and(|key| !key.is_empty());
        slips::refuse_extra_args(keys, if has_first_key { 2 } else { 1 })?;
        match keys {
            // An empty key stands for the first possible key.
            [key, ..] if key.is_empty() => {
                Ok(key_range(Bytes::from_static(b"\0"), false, self.prefix || self.from_key))
            }
            [key] => Ok(key_range(bytes(key), self.prefix, self.from_key)),
            [_, _] if self.prefix => {
                Err(CliError::bad_arguments("unexpected endkey argument with --prefix flag"))
            }
            [_, _] if self.from_key => {
                Err(CliError::bad_arguments("unexpected endkey argument with --from-key flag"))
            }
            [key, end, ..] => Ok((bytes(key), bytes(end))),
            [] => Err(CliError::bad_arguments("no key is given")),
        }
    }
}

/// The line for a permission.
fn format_permission(permission: &Permission) -> String {
    let (key, end) = (&permission.key, &permission.range_end);
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let range = match end.as_ref() {
        [] => return format!("\t{}\n", text(key)),
        OPEN_END => format!("\t[{}, <open ended>", text(key)),
        end => format!("\t[{}, {})", text(key), text(end)),
    };
    let is_prefix = !key.is_empty() && prefix_end(key) == *end;
    range + &if is_prefix { format!(" (prefix {})\n", text(key)) } else { "\n".to_owned() }
}

impl Printable for RoleOutput {
    fn simple(&self, _output: Output) -> Vec<u8> {
        let lines = |kind: Type| -> String {
            let permits =
                |permission: &&Permission| [kind, Type::Readwrite].contains(&permission.perm_type());
            // etcd before 3.5 lists nothing for the role that may do everything.
            if self.role == "root" && self.response.perm.is_empty() {
                return "\t[, <open ended>\n".to_owned();
            }
            self.response.perm.iter().filter(permits).map(format_permission).collect()
        };
        format!("Role {}\nKV Read:\n{}KV Write:\n{}", self.role, lines(Type::Read), lines(Type::Write))
            .into_bytes()
    }

    fn json(&self, _output: Output) -> Value {
        message_to_json("etcdserverpb.AuthRoleGetResponse", &self.response)
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::from_header(self.response.header.as_ref());
        for permission in &self.response.perm {
            fields.push_value("PermType", format!(" {}", permission.perm_type().as_str_name()));
            fields.push_quoted("Key", &permission.key);
            fields.push_quoted("RangeEnd", &permission.range_end);
        }
        fields
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}
