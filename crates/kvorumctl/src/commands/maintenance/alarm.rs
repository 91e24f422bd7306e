//! `alarm`: lists, disarms and resolves alarms.

use clap::Subcommand;
use prost::Message as _;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmResponse, AlarmType};
use serde_json::Value;

use super::nospace::ResolveArgs;
use crate::commands::support::common::NoArguments;
use crate::error::{CliError, CliResult};
use crate::output::{Fields, Output, Printable, message_to_json};
use crate::session::Session;

#[derive(Debug, Subcommand)]
pub(crate) enum AlarmCommand {
    /// List active alarms.
    List(NoArguments),
    /// Disarm all alarms.
    Disarm(NoArguments),
    /// Free space, and disarm NOSPACE.
    Resolve(ResolveArgs),
}

impl AlarmCommand {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        let (verb, args) = match self {
            Self::List(NoArguments { args }) => ("list", args),
            Self::Disarm(NoArguments { args }) => ("disarm", args),
            Self::Resolve(action) => return action.run(session).await,
        };
        if !args.is_empty() {
            return Err(CliError::bad_arguments(format!("alarm {verb} command accepts no arguments")));
        }
        let known: AlarmResponse = session.call(AlarmRequest::default()).await?;
        if verb == "list" {
            return session.show(&known);
        }
        // The result combines the responses for each alarm, so it has no header.
        let mut ended = AlarmResponse::default();
        for alarm in known.alarms {
            let action = AlarmAction::Deactivate.into();
            let request = AlarmRequest { action, member_id: alarm.member_id, alarm: alarm.alarm };
            ended.alarms.extend(session.call(request).await?.alarms);
        }
        session.show(&ended)
    }
}

fn alarm_name(alarm: i32) -> &'static str {
    AlarmType::try_from(alarm).map_or("UNKNOWN", |alarm| alarm.as_str_name())
}

impl Printable for AlarmResponse {
    fn simple(&self, _output: Output) -> Vec<u8> {
        let line = |alarm: &proto::etcdserverpb::AlarmMember| {
            format!("memberID:{} alarm:{} \n", alarm.member_id, alarm_name(alarm.alarm))
        };
        self.alarms.iter().map(line).collect::<String>().into_bytes()
    }

    fn json(&self, _output: Output) -> Value {
        message_to_json("etcdserverpb.AlarmResponse", self)
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::from_header(self.header.as_ref());
        for alarm in &self.alarms {
            fields.push_member_id("MemberID", alarm.member_id);
            fields.push_value("AlarmType", alarm_name(alarm.alarm));
            fields.blank_line();
        }
        fields
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}
