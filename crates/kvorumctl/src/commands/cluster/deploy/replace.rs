//! `cluster replace`: gives a lost member's place to a new machine, in the cluster and in the description. It is for those who
//! copy the folders themselves, because `member` cannot change the member list.
//!
//! The cluster changes first, so a refusal leaves the description as it was. Each step looks at the member list, so the
//! command completes one that was interrupted.

use std::fmt::Write as _;

use clap::Args;
use proto::etcdserverpb::{self as pb, MemberAddRequest, MemberListRequest, MemberRemoveRequest};

use super::credentials::{Credentials, Renewal};
use super::description::{self, Description, Member};
use super::directory::ClusterDir;
use super::host::Host;
use super::{DirArg, admin, machine_commands, settings, write_folders};
use crate::commands::cluster::member::{is_reachable, repeat_while_unhealthy};
use crate::error::{CliError, CliResult};
use crate::output::print;
use crate::session::Session;

#[derive(Debug, Args)]
#[command(
    after_help = "It calls the cluster as root, with the password in the administrator's folder.\n\nExample:\n  \
                        kvorumctl cluster replace --dir=prod node3 --host=10.0.0.4"
)]
pub(crate) struct ReplaceArgs {
    #[command(flatten)]
    place: DirArg,
    /// Name of the lost member.
    #[arg(value_name = "NAME")]
    member: String,
    /// Host name or IP address of the new machine. Default: the member's host in cluster.yaml.
    #[arg(long, value_name = "HOST")]
    host: Option<String>,
}

impl ReplaceArgs {
    pub(super) async fn run(self, session: &Session) -> CliResult {
        let dir = ClusterDir::open(&self.place.dir)?;
        let before = dir.read_description()?;
        let Some(old) = before.members.iter().find(|member| member.name == self.member) else {
            let names: Vec<&str> = before.members.iter().map(|member| member.name.as_str()).collect();
            return Err(CliError::bad_arguments(format!(
                "cluster.yaml has no member {:?}, but {}",
                self.member,
                names.join(", ")
            )));
        };
        if before.members.len() == 1 {
            return Err(CliError::general(
                "no other member has this cluster's data. Write the new host into cluster.yaml, and restore a backup with `admin/apply --restore`",
            ));
        }
        let host = self.host.as_deref().map_or_else(|| Ok(old.host.clone()), Host::parse);
        let new = Member { name: self.member.clone(), host: host.map_err(CliError::bad_arguments)? };
        let edited = (new != *old).then(|| edit(&dir, &before, &new)).transpose()?;
        // The cluster must not change if the new machine could get no folder.
        Credentials::check_ca(&dir)?;

        let others = before.members.iter().filter(|member| *member != old);
        let endpoints = others.map(|member| member.host.client_url()).collect();
        let session = admin::connect(session, &dir, endpoints).await?;
        let is_learner = register(&session, &before, old, &new).await?;
        if let Some(edited) = edited {
            dir.write_description(&edited)?;
        }
        let after = dir.read_description()?;
        let mut text = write_folders(&dir, &after, Renewal::IfNeeded)?;
        // The others may restart only when the new member serves.
        let others = after.members.iter().filter(|member| member.name != new.name);
        text.push_str(&super::apply_advice(&dir));
        text.push_str(&machine_commands(&dir, &after, [&new].into_iter(), ""));
        if is_learner {
            let _ = writeln!(text, "  {} member promote {}", dir.admin_command(), new.name);
        }
        text.push_str(&machine_commands(&dir, &after, others, ""));
        let _ = writeln!(
            text,
            "\nWhen all members serve, compare their data:\n  {} endpoint hashkv --compare",
            dir.admin_command()
        );
        print(text.as_bytes())
    }
}

/// The text of the description with the member's new host.
fn edit(dir: &ClusterDir, before: &Description, new: &Member) -> Result<String, CliError> {
    let mut after = before.clone();
    after
        .members
        .iter_mut()
        .filter(|member| member.name == new.name)
        .for_each(|member| *member = new.clone());
    Description::parse(&after.to_text()).map_err(CliError::bad_arguments)?;
    description::with_host(&dir.description_text()?, &new.name, &new.host).ok_or_else(|| {
        CliError::general(format!(
            "{} has no line of its own in cluster.yaml. Write its new host there, and repeat this command without --host",
            new.name
        ))
    })
}

/// Makes the cluster list `new` in place of `old`. Returns whether it is a learner there.
async fn register(
    session: &Session,
    description: &Description,
    old: &Member,
    new: &Member,
) -> Result<bool, CliError> {
    let listed = session.call(MemberListRequest { linearizable: true }).await.map_err(|mut failure| {
        failure.details.push(
            "hint: nothing was changed. A replacement needs a quorum, and root's current password in admin/root-password. If most \
             machines are lost, recover the cluster or restore a backup: see docs/operations/failures.md"
                .to_owned(),
        );
        failure
    })?;
    let Plan { remove, is_learner, adds } = plan(&listed.members, description, old, new)?;
    if let Some(lost) = remove {
        if is_reachable(lost).await {
            return Err(CliError::general(format!(
                "{} still answers, so nothing was changed. To move it, stop it first",
                old.name
            )));
        }
        repeat_while_unhealthy(|| session.call(MemberRemoveRequest { id: lost.id })).await?;
    }
    if adds {
        let request = MemberAddRequest { peer_ur_ls: vec![description.peer_url(&new.host)], is_learner };
        repeat_while_unhealthy(|| session.call(request.clone())).await.map_err(|mut failure| {
            failure.details.push(format!("hint: {} is not a member now. Repeat this command", new.name));
            failure
        })?;
    }
    print(format!("The cluster expects {} at {}.\n", new.name, new.host).as_bytes())?;
    Ok(is_learner)
}

/// The changes that the member list still needs.
struct Plan<'a> {
    remove: Option<&'a pb::Member>,
    adds: bool,
    is_learner: bool,
}

/// A member that was added has no name until it has started.
fn plan<'a>(
    listed: &'a [pb::Member],
    description: &Description,
    old: &Member,
    new: &Member,
) -> Result<Plan<'a>, CliError> {
    let is_at = |member: &pb::Member, host: &Host| {
        member.peer_ur_ls.iter().any(|url| Host::of_peer_url(url).as_ref() == Some(host))
    };
    let successor = listed.iter().find(|member| is_at(member, &new.host));
    if let Some(other) = successor.filter(|member| !member.name.is_empty() && member.name != new.name) {
        return Err(CliError::general(format!(
            "{} is the host of the member {}. Nothing was changed",
            new.host, other.name
        )));
    }
    // With these settings, an empty member with the old name and address replaces itself.
    let replaces_itself =
        ["auto-replace", "auto-rejoin"].iter().any(|name| settings::is_on(description, name));
    let successor = successor.filter(|member| member.name.is_empty() || old != new || replaces_itself);
    let is_lost = |member: &&pb::Member| {
        Some(*member) != successor
            && (member.name == old.name || member.name.is_empty() && is_at(member, &old.host))
    };
    let remove = listed.iter().find(is_lost);
    if let Some(successor) = successor {
        return Ok(Plan { remove, adds: false, is_learner: successor.is_learner });
    }
    let is_described = |member: &pb::Member| description.members.iter().any(|own| is_at(member, &own.host));
    if let Some(added) = listed.iter().find(|member| member.name.is_empty() && !is_described(member)) {
        return Err(CliError::general(format!(
            "the cluster already waits for a new member at {}, so nothing was changed. Use that host, or run `member remove {:x}` first",
            added.peer_ur_ls.join(","),
            added.id
        )));
    }
    // A second voter would be needed for the quorum before it has started.
    let other_voters = listed.iter().filter(|member| !member.is_learner && !is_lost(member)).count();
    Ok(Plan {
        remove,
        adds: true,
        is_learner: other_voters < 2 || remove.is_some_and(|lost| lost.is_learner),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replaces `c` in a cluster that lists `NAME@HOST`. Returns the position of the removed member, and what is added.
    fn steps(listed: &str, host: &str, auto_replace: bool) -> Result<(Option<u64>, &'static str), String> {
        let text =
            format!("token: t\nmembers: {{a: ha, b: hb, c: hc}}\nsettings: {{auto-replace: {auto_replace}}}");
        let description = Description::parse(&text)?;
        let member = |(id, entry): (u64, &str)| {
            let (name, host) = entry.split_once('@').expect("NAME@HOST");
            let peer_ur_ls = vec![format!("https://{host}:2380")];
            pb::Member { id, name: name.to_owned(), peer_ur_ls, ..Default::default() }
        };
        let listed: Vec<pb::Member> = (1..).zip(listed.split(' ')).map(member).collect();
        let new = Member { name: "c".to_owned(), host: Host::parse(host)? };
        let plan =
            plan(&listed, &description, &description.members[2], &new).map_err(|error| error.to_text())?;
        let added = match (plan.adds, plan.is_learner) {
            (false, _) => "nothing",
            (true, false) => "voter",
            (true, true) => "learner",
        };
        Ok((plan.remove.map(|member| member.id), added))
    }

    #[test]
    fn replacement_goes_on_from_each_step() {
        for (listed, host, auto_replace, wanted) in [
            ("a@ha b@hb c@hc", "new", true, (Some(3), "voter")),
            ("a@ha b@hb", "new", true, (None, "voter")),
            ("a@ha b@hb @new", "new", true, (None, "nothing")),
            ("a@ha b@hb c@new", "new", false, (None, "nothing")),
            ("a@ha b@hb c@hc @new", "new", true, (Some(3), "nothing")),
            ("a@ha b@hb @hc", "new", true, (Some(3), "voter")),
            ("a@ha b@hb c@HC", "hc", true, (None, "nothing")),
            ("a@ha b@hb c@hc", "hc", false, (Some(3), "voter")),
            ("a@ha b@hb @hc", "hc", false, (None, "nothing")),
            ("a@ha", "new", true, (None, "learner")),
        ] {
            assert_eq!(steps(listed, host, auto_replace), Ok(wanted), "{listed} to {host}");
        }
    }

    #[test]
    fn replacement_refuses_another_members_host_and_a_second_new_member() {
        for (listed, named) in
            [("a@ha b@new c@hc", "host of the member b"), ("a@ha b@hb @typo", "member remove 3")]
        {
            let result = steps(listed, "new", true);
            assert!(result.as_ref().is_err_and(|error| error.contains(named)), "{listed}: {result:?}");
        }
    }
}
