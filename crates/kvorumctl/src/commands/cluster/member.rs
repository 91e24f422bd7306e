//! `member`: manages the members of the cluster.

use std::time::Duration;

use clap::{Args, Subcommand};
use client::Endpoint;
use prost::Message;
use proto::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest,
    MemberUpdateResponse, ResponseHeader,
};
use serde_json::Value;

use crate::error::{CliError, CliResult};
use crate::go;
use crate::output::{Fields, Format, Output, Printable, Table, etcdctl_compat, message_to_json, print};
use crate::session::Session;

/// The maximum number of attempts to add a member if it is refused for a temporary reason, and the pause between them.
const ADD_ATTEMPTS_MAX: usize = 10;
const ADD_PAUSE: Duration = Duration::from_secs(1);

/// A hexadecimal word of this length is not looked up as a name.
const ID_DIGITS_MIN: usize = 12;

/// The timeout after which a member is considered lost.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// Add a member, and print how to start it.
    Add(AddMemberArgs),
    /// Remove a member.
    Remove(MemberArg),
    /// Remove a lost member and add a new one in its place.
    Replace(ReplaceMemberArgs),
    /// Change the peer URLs of a member.
    Update(UpdateMemberArgs),
    /// Make a learner a voting member.
    Promote(MemberArg),
    /// List all members.
    List(ListMembersArgs),
}

#[derive(Debug, Args)]
pub(crate) struct AddMemberArgs {
    #[arg(value_name = "NAME")]
    args: Vec<String>,
    /// Peer URLs of the new member.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "URLS")]
    peer_urls: String,
    /// Add it as a learner: it does not vote until it is promoted.
    #[arg(long)]
    learner: bool,
}

#[derive(Debug, Args)]
pub(crate) struct MemberArg {
    #[arg(value_name = "NAME|ID")]
    args: Vec<String>,
}

#[derive(Debug, Args)]
#[command(
    after_help = "Then move its data directory aside, and start the new member with the settings that this prints. If \
                  the cluster has lost its quorum, see docs/operations/failures.md.\n\nExamples:\n  kvorumctl member replace node3\n  kvorumctl \
                  member replace 8211f1d0f64f3269 --peer-urls=http://10.0.0.9:2380"
)]
pub(crate) struct ReplaceMemberArgs {
    /// Name or ID of the lost member.
    #[arg(value_name = "NAME|ID")]
    member: String,
    /// Peer URLs of the new member. Default: those of the lost one.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "URLS")]
    peer_urls: String,
    /// Replace it even if it still answers.
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
pub(crate) struct UpdateMemberArgs {
    #[arg(value_name = "NAME|ID")]
    args: Vec<String>,
    /// New peer URLs of the member.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "URLS")]
    peer_urls: String,
}

#[derive(Debug, Args)]
pub(crate) struct ListMembersArgs {
    #[arg(hide = true)]
    args: Vec<String>,
    /// Linearizable (l), or serializable (s): the list that the member has, even without a quorum.
    #[arg(long, default_value = "l", value_name = "l|s")]
    consistency: String,
}

/// The result of a change of one member.
struct MemberChangeOutput<M> {
    member: u64,
    /// The text between the member ID and the cluster ID in the output.
    action: &'static str,
    /// The name of the protobuf message.
    name: &'static str,
    header: Option<ResponseHeader>,
    response: M,
}

impl MemberCommand {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        match self {
            Self::Add(flags) => add_member(session, flags).await,
            Self::Remove(flags) => {
                let member = member_id_arg(session, &flags.args).await?;
                let response: MemberRemoveResponse = session.call(MemberRemoveRequest { id: member }).await?;
                let name = "etcdserverpb.MemberRemoveResponse";
                session.show(&MemberChangeOutput {
                    member,
                    action: "removed from",
                    name,
                    header: response.header,
                    response,
                })
            }
            Self::Replace(flags) => flags.run(session).await,
            Self::Update(flags) => {
                let member = member_id_arg(session, &flags.args).await?;
                let peer_ur_ls = parse_peer_urls(&flags.peer_urls)?;
                let response: MemberUpdateResponse =
                    session.call(MemberUpdateRequest { id: member, peer_ur_ls }).await?;
                let name = "etcdserverpb.MemberUpdateResponse";
                session.show(&MemberChangeOutput {
                    member,
                    action: "updated in",
                    name,
                    header: response.header,
                    response,
                })
            }
            Self::Promote(flags) => {
                let member = member_id_arg(session, &flags.args).await?;
                let response: MemberPromoteResponse =
                    session.call(MemberPromoteRequest { id: member }).await?;
                let name = "etcdserverpb.MemberPromoteResponse";
                session.show(&MemberChangeOutput {
                    member,
                    action: "promoted in",
                    name,
                    header: response.header,
                    response,
                })
            }
            Self::List(flags) => {
                let linearizable = flags.consistency != "s";
                session.show(&session.call(MemberListRequest { linearizable }).await?)
            }
        }
    }
}

async fn member_id_arg(session: &Session, args: &[String]) -> Result<u64, CliError> {
    let [word] = args else { return Err(CliError::bad_arguments("member ID is not provided")) };
    let id = resolve_member_id(session, word).await?;
    id.map_err(|reason| CliError::bad_arguments(format!("bad member ID arg ({reason}), expecting ID in Hex")))
}

/// The id in `word`, or of the only member with that name. An existing id counts before a name.
pub(super) async fn resolve_member_id(
    session: &Session,
    word: &str,
) -> Result<Result<u64, String>, CliError> {
    let parsed = go::parse_hex_unsigned(word);
    if etcdctl_compat::is_active() || parsed.is_ok() && word.len() >= ID_DIGITS_MIN {
        return Ok(parsed);
    }
    let members = session.call(MemberListRequest { linearizable: false }).await?.members;
    let named: Vec<u64> =
        members.iter().filter(|one| !word.is_empty() && one.name == word).map(|one| one.id).collect();
    match named[..] {
        _ if members.iter().any(|member| parsed == Ok(member.id)) => Ok(parsed),
        [] => Ok(parsed),
        [id] => Ok(Ok(id)),
        _ => Err(CliError::bad_arguments(format!(
            "several members have the name {word:?}; `member list` shows their IDs"
        ))),
    }
}

/// Parses peer URLs, with the error messages of Go's client.
fn parse_peer_urls(text: &str) -> Result<Vec<String>, CliError> {
    if text.is_empty() {
        return Err(CliError::bad_arguments("member peer urls not provided"));
    }
    let mut urls = Vec::new();
    for url in text.split(',') {
        let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
        if !["http", "https", "unix", "unixs"].contains(&scheme) {
            return Err(CliError::general(format!("URL scheme must be http, https, unix, or unixs: {url}")));
        }
        let (host, path) = rest.split_once('/').map_or((rest, None), |(host, path)| (host, Some(path)));
        if scheme.starts_with("http") && !host.contains(':') {
            return Err(CliError::general(format!(
                "URL address does not have the form \"host:port\": {url}"
            )));
        }
        if scheme.starts_with("http") && path.is_some() {
            return Err(CliError::general(format!("URL must not contain a path: {url}")));
        }
        urls.push(url.to_owned());
    }
    Ok(urls)
}

impl ReplaceMemberArgs {
    async fn run(self, session: &Session) -> CliResult {
        let members = session.call(MemberListRequest { linearizable: true }).await?.members;
        let is_match =
            |member: &&Member| member.name == self.member || format!("{:x}", member.id) == self.member;
        let matches: Vec<&Member> = members.iter().filter(is_match).collect();
        let [old] = matches.as_slice() else {
            let text = format!(
                "{} members have the name or ID {:?}; `member list` shows all",
                matches.len(),
                self.member
            );
            let mut failure = CliError::bad_arguments(text);
            failure.details.extend(members.iter().filter(|member| member.name.is_empty()).map(|member| {
                format!(
                    "hint: member {:x} at {} has no name until it starts. If an earlier `member replace` has added it, start it now",
                    member.id,
                    member.peer_ur_ls.join(",")
                )
            }));
            if matches.is_empty() && failure.details.is_empty() {
                failure.details.push(
                    "hint: if an earlier `member replace` has removed it, finish with `member add NAME --peer-urls=URL`".to_owned(),
                );
            }
            return Err(failure);
        };
        if !self.force && is_reachable(old).await {
            let details = vec!["hint: stop it first, or use --force".to_owned()];
            return Err(CliError {
                details,
                ..CliError::general(format!("member {:x} still answers", old.id))
            });
        }
        let name = if old.name.is_empty() { self.member.clone() } else { old.name.clone() };
        let urls = if self.peer_urls.is_empty() {
            old.peer_ur_ls.clone()
        } else {
            parse_peer_urls(&self.peer_urls)?
        };
        let removed: MemberRemoveResponse = session.call(MemberRemoveRequest { id: old.id }).await?;
        let kind = "etcdserverpb.MemberRemoveResponse";
        let header = removed.header;
        session.show(&MemberChangeOutput {
            member: old.id,
            action: "removed from",
            name: kind,
            header,
            response: removed,
        })?;
        let peers = urls.join(",");
        let flags =
            || AddMemberArgs { args: vec![name.clone()], peer_urls: peers.clone(), learner: old.is_learner };
        let added = repeat_while_unhealthy(|| add_member(session, flags())).await;
        added.map_err(|mut failure| {
            failure.details.push(format!(
                "the old member is removed, the new one is not added yet: run `member add {name} --peer-urls={peers}`"
            ));
            failure
        })
    }
}

/// Repeats a change of the members, because the others only count as healthy after they have been connected for some seconds.
pub(super) async fn repeat_while_unhealthy<T, F: Future<Output = Result<T, CliError>>>(
    change: impl Fn() -> F,
) -> Result<T, CliError> {
    let is_transient =
        |failure: &CliError| failure.text.as_ref().is_some_and(|text| text.contains("unhealthy cluster"));
    for _ in 1..ADD_ATTEMPTS_MAX {
        match change().await {
            Err(failure) if is_transient(&failure) => tokio::time::sleep(ADD_PAUSE).await,
            result => return result,
        }
    }
    change().await
}

/// Whether something accepts connections at one of a member's advertised client URLs. This needs no certificate or
/// password, whose absence must not make a healthy member count as lost.
pub(super) async fn is_reachable(member: &Member) -> bool {
    for endpoint in member.client_ur_ls.iter().filter_map(|url| Endpoint::parse(url).ok()) {
        if client::is_listening(&endpoint, CONNECT_TIMEOUT).await {
            return true;
        }
    }
    false
}

async fn add_member(session: &Session, flags: AddMemberArgs) -> CliResult {
    let name = match flags.args.as_slice() {
        [] => return Err(CliError::bad_arguments("member name not provided")),
        [name] => name.clone(),
        _ => return Err(CliError::bad_arguments("too many arguments")),
    };
    let peer_ur_ls = parse_peer_urls(&flags.peer_urls)?;
    let request = MemberAddRequest { peer_ur_ls, is_learner: flags.learner };
    let response: MemberAddResponse = session.call(request).await?;
    let Some(new) = response.member.clone() else {
        return Err(CliError::general("the response does not contain the new member"));
    };
    let (members, header) = (response.members.clone(), response.header);
    session.show(&MemberChangeOutput {
        member: new.id,
        action: if new.is_learner && etcdctl_compat::is_active() {
            "added as learner to"
        } else {
            "added to"
        },
        name: "etcdserverpb.MemberAddResponse",
        header,
        response,
    })?;
    if session.output.format == Format::Simple {
        print(new_member_env_vars(&name, &new, &members).as_bytes())
    } else {
        Ok(())
    }
}

/// The settings with which the new member must be started.
fn new_member_env_vars(name: &str, new: &Member, members: &[Member]) -> String {
    let named = |member: &Member| if member.id == new.id { name.to_owned() } else { member.name.clone() };
    let pairs = members.iter().flat_map(|member| {
        member.peer_ur_ls.iter().map(move |url| format!("{}={url}", named(member))).collect::<Vec<_>>()
    });
    let cluster = pairs.collect::<Vec<_>>().join(",");
    let quoted = |text: &str| go::quote(text.as_bytes());
    format!(
        "\nETCD_NAME={}\nETCD_INITIAL_CLUSTER={}\nETCD_INITIAL_ADVERTISE_PEER_URLS={}\n\
         ETCD_INITIAL_CLUSTER_STATE=\"existing\"\n",
        quoted(name),
        quoted(&cluster),
        quoted(&new.peer_ur_ls.join(","))
    )
}

impl<M: Message> Printable for MemberChangeOutput<M> {
    fn simple(&self, _output: Output) -> Vec<u8> {
        let cluster = self.header.as_ref().map_or(0, |header| header.cluster_id);
        format!("Member {:16x} {} cluster {cluster:16x}\n", self.member, self.action).into_bytes()
    }

    fn json(&self, output: Output) -> Value {
        let mut json = message_to_json(self.name, &self.response);
        if output.hex {
            hex_ids(&mut json);
        }
        json
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::from_header(self.header.as_ref());
        fields.push_member_id("ID", self.member);
        fields
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}

/// The table cells of one member.
fn table_row(member: &Member) -> Vec<String> {
    let status = if member.name.is_empty() { "unstarted" } else { "started" };
    vec![
        format!("{:x}", member.id),
        status.to_owned(),
        member.name.clone(),
        member.peer_ur_ls.join(","),
        member.client_ur_ls.join(","),
        member.is_learner.to_string(),
    ]
}

impl Printable for MemberListResponse {
    fn simple(&self, _output: Output) -> Vec<u8> {
        self.members.iter().map(|member| table_row(member).join(", ") + "\n").collect::<String>().into_bytes()
    }

    fn json(&self, output: Output) -> Value {
        let mut json = message_to_json("etcdserverpb.MemberListResponse", self);
        if output.hex {
            hex_ids(&mut json);
        }
        json
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::from_header(self.header.as_ref());
        for member in &self.members {
            fields.push_member_id("ID", member.id);
            fields.push_quoted("Name", member.name.as_bytes());
            member.peer_ur_ls.iter().for_each(|url| fields.push_quoted("PeerURL", url.as_bytes()));
            member.client_ur_ls.iter().for_each(|url| fields.push_quoted("ClientURL", url.as_bytes()));
            fields.push_value("IsLearner", member.is_learner);
            fields.blank_line();
        }
        fields
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }

    fn table(&self, _output: Output) -> Option<Table> {
        let mut table = Table::new(&["ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner"]);
        self.members.iter().for_each(|member| table.push_row(table_row(member)));
        Some(table)
    }

    fn json_lines(&self, _output: Output) -> Vec<Value> {
        self.members.iter().map(|member| message_to_json("etcdserverpb.Member", member)).collect()
    }
}

/// Converts IDs into hex strings.
fn hex_ids(json: &mut Value) {
    match json {
        Value::Object(object) => {
            for (name, value) in object.iter_mut() {
                match value.as_u64() {
                    Some(id) if ["cluster_id", "member_id", "ID"].contains(&name.as_str()) => {
                        *value = format!("{id:x}").into();
                    }
                    _ => hex_ids(value),
                }
            }
        }
        Value::Array(values) => values.iter_mut().for_each(hex_ids),
        _ => {}
    }
}
