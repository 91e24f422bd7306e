//! `lease`: grants, renews, lists and revokes leases.

use clap::{Args, Subcommand};
use client::{KeepAlive, KeepAliveEvent, keep_alive_once};
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesRequest, LeaseLeasesResponse,
    LeaseRevokeRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, ResponseHeader,
};
use serde_json::{Map, Value};

use crate::commands::support::common::{NoArguments, TextReply};
use crate::commands::support::slips;
use crate::error::{CliError, CliResult, exit};
use crate::go;
use crate::output::{Fields, Output, Printable, base64, message_to_json, print_line};
use crate::session::Session;

#[derive(Debug, Subcommand)]
pub(crate) enum LeaseCommand {
    /// Create a lease of this many seconds, or of a duration such as 5m.
    Grant(GrantArgs),
    /// Revoke a lease and delete its keys.
    Revoke(RevokeArgs),
    /// Show the remaining time of a lease, and its keys.
    Timetolive(TimeToLiveArgs),
    /// List all leases.
    List(NoArguments),
    /// Keep a lease alive, until interrupted.
    KeepAlive(KeepAliveArgs),
}

#[derive(Debug, Args)]
pub(crate) struct GrantArgs {
    #[arg(value_name = "TTL", allow_negative_numbers = true)]
    args: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct RevokeArgs {
    #[arg(value_name = "ID", allow_negative_numbers = true)]
    args: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct TimeToLiveArgs {
    #[arg(value_name = "ID")]
    args: Vec<String>,
    /// List the attached keys, too.
    #[arg(long)]
    keys: bool,
}

#[derive(Debug, Args)]
pub(crate) struct KeepAliveArgs {
    #[arg(value_name = "ID")]
    args: Vec<String>,
    /// Renew it once, then exit.
    #[arg(long)]
    once: bool,
}

/// The response, and whether keys were requested.
struct TtlOutput(LeaseTimeToLiveResponse, bool);

impl LeaseCommand {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        match self {
            Self::Grant(flags) => grant(session, &flags.args).await,
            Self::Revoke(flags) => revoke(session, &flags.args).await,
            Self::Timetolive(flags) => {
                let usage = "lease timetolive command needs lease ID as argument";
                let id = lease_id_arg(&flags.args, usage)?;
                let request = LeaseTimeToLiveRequest { id, keys: flags.keys };
                session.show(&TtlOutput(session.call(request).await?, flags.keys))
            }
            Self::List(flags) => {
                slips::refuse_extra_args(&flags.args, 0)?;
                session.show(&session.call(LeaseLeasesRequest {}).await?)
            }
            Self::KeepAlive(flags) => keep_alive(session, &flags).await,
        }
    }
}

fn lease_id_arg(args: &[String], usage: &str) -> Result<i64, CliError> {
    let [id] = args else { return Err(CliError::bad_arguments(usage)) };
    go::parse_hex(id).map_err(|reason| {
        CliError::bad_arguments(format!("bad lease ID arg ({reason}), expecting ID in Hex"))
    })
}

async fn grant(session: &Session, args: &[String]) -> CliResult {
    let [ttl] = args else { return Err(CliError::bad_arguments("lease grant command needs TTL argument")) };
    let ttl = crate::flags::parse_seconds(ttl)
        .map_err(|reason| CliError::bad_arguments(format!("bad TTL ({reason})")))?;
    let granted = session.call(LeaseGrantRequest { ttl, id: 0 }).await;
    session.show(&granted.map_err(|failure| failure.wrap_message("failed to grant lease ({})"))?)
}

async fn revoke(session: &Session, args: &[String]) -> CliResult {
    let id = lease_id_arg(args, "lease revoke command needs 1 argument")?;
    let revoked = session.call(LeaseRevokeRequest { id }).await;
    let reply = revoked.map_err(|failure| failure.wrap_message("failed to revoke lease ({})"))?;
    let name = "etcdserverpb.LeaseRevokeResponse";
    session.show(&TextReply::new(format!("lease {id:016x} revoked"), name, reply.header, &reply))
}

async fn keep_alive(session: &Session, flags: &KeepAliveArgs) -> CliResult {
    let id = lease_id_arg(&flags.args, "lease keep-alive command needs lease ID as argument")?;
    if flags.once {
        let reply = keep_alive_once(&session.client, id, session.timeout()).await.map_err(CliError::from)?;
        if reply.ttl <= 0 {
            return Err(CliError::new(exit::BAD_CONNECTION, "etcdserver: requested lease not found"));
        }
        return session.show(&reply);
    }
    let mut events = KeepAlive::start(&session.client, id);
    while let Some(event) = events.next().await {
        match event.map_err(|error| CliError::from(error).with_status(exit::BAD_CONNECTION))? {
            KeepAliveEvent::Kept(reply) => session.show(&reply)?,
            KeepAliveEvent::Ended => break,
        }
    }
    print_line(&format!("lease {id:016x} expired or revoked."))
}

/// Like etcdctl, the protobuf format of lease commands only contains the header.
fn encode_response_header(header: Option<&ResponseHeader>) -> Vec<u8> {
    header.map_or_default(prost::Message::encode_to_vec)
}

fn header_json(header: Option<&ResponseHeader>) -> Map<String, Value> {
    match message_to_json("etcdserverpb.ResponseHeader", &header.copied().unwrap_or_default()) {
        Value::Object(object) => object,
        _ => Map::new(),
    }
}

impl Printable for LeaseGrantResponse {
    fn simple(&self, _output: Output) -> Vec<u8> {
        format!("lease {:016x} granted with TTL({}s)\n", self.id, self.ttl).into_bytes()
    }

    fn json(&self, _output: Output) -> Value {
        let mut object = header_json(self.header.as_ref());
        object.insert("ID".to_owned(), self.id.into());
        object.insert("TTL".to_owned(), self.ttl.into());
        object.insert("Error".to_owned(), self.error.clone().into());
        Value::Object(object)
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::from_header(self.header.as_ref());
        fields.push_lease_id("ID", self.id);
        fields.push_value("TTL", self.ttl);
        fields
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(encode_response_header(self.header.as_ref()))
    }
}

impl Printable for TtlOutput {
    fn simple(&self, _output: Output) -> Vec<u8> {
        if self.0.granted_ttl == 0 && self.0.ttl == -1 {
            return format!("lease {:016x} already expired\n", self.0.id).into_bytes();
        }
        let granted = format!(
            "lease {:016x} granted with TTL({}s), remaining({}s)",
            self.0.id, self.0.granted_ttl, self.0.ttl
        );
        let mut text = granted.into_bytes();
        if self.1 {
            text.extend(b", attached keys([");
            text.extend(self.0.keys.join(&b' '));
            text.extend(b"])");
        }
        text.push(b'\n');
        text
    }

    fn json(&self, _output: Output) -> Value {
        let mut object = header_json(self.0.header.as_ref());
        object.insert("id".to_owned(), self.0.id.into());
        object.insert("ttl".to_owned(), self.0.ttl.into());
        object.insert("granted-ttl".to_owned(), self.0.granted_ttl.into());
        let keys = self.0.keys.iter().map(|key| Value::from(base64(key))).collect::<Vec<_>>();
        object.insert("keys".to_owned(), if keys.is_empty() { Value::Null } else { keys.into() });
        Value::Object(object)
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::from_header(self.0.header.as_ref());
        fields.push_lease_id("ID", self.0.id);
        fields.push_value("TTL", self.0.ttl);
        fields.push_value("GrantedTTL", self.0.granted_ttl);
        for key in &self.0.keys {
            fields.push_quoted("Key", key);
        }
        fields
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(encode_response_header(self.0.header.as_ref()))
    }
}

impl Printable for LeaseLeasesResponse {
    fn simple(&self, _output: Output) -> Vec<u8> {
        let ids: Vec<String> = self.leases.iter().map(|lease| format!("{:016x}\n", lease.id)).collect();
        format!("found {} leases\n{}", ids.len(), ids.concat()).into_bytes()
    }

    fn json(&self, _output: Output) -> Value {
        let mut object = header_json(self.header.as_ref());
        let one = |id: i64| Value::Object(Map::from_iter([("id".to_owned(), Value::from(id))]));
        object.insert("leases".to_owned(), self.leases.iter().map(|lease| one(lease.id)).collect());
        Value::Object(object)
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::from_header(self.header.as_ref());
        for lease in &self.leases {
            fields.push_lease_id("ID", lease.id);
        }
        fields
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(encode_response_header(self.header.as_ref()))
    }
}

impl Printable for LeaseKeepAliveResponse {
    fn simple(&self, _output: Output) -> Vec<u8> {
        format!("lease {:016x} keepalived with TTL({})\n", self.id, self.ttl).into_bytes()
    }

    fn json(&self, _output: Output) -> Value {
        let mut object = header_json(self.header.as_ref());
        object.insert("ID".to_owned(), self.id.into());
        object.insert("TTL".to_owned(), self.ttl.into());
        Value::Object(object)
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::from_header(self.header.as_ref());
        fields.push_lease_id("ID", self.id);
        fields.push_value("TTL", self.ttl);
        fields
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(encode_response_header(self.header.as_ref()))
    }
}
