//! What `kvorum recover` tells the operator.

use std::fmt::Write as _;

use lifecycle::recovery::{RecoveryRoster, Survey, join_names};
use stdx::shell_quote;
use types::MemberRecord;

use super::options::RecoverOptions;

/// What a recovery would do. `roster` is `None` if the other members could not be asked.
pub(super) fn consequences(
    survey: &Survey,
    roster: Option<&RecoveryRoster>,
    options: &RecoverOptions,
) -> String {
    let (name, (term, index)) =
        (survey.own.name.as_deref().unwrap_or_default(), survey.own.handshake.last_entry);
    let revision = survey.facts.map(|facts| format!(", and it has applied revision {}", facts.revision));
    let mut text = match roster {
        Some(_) => format!("The quorum is lost, and {name} is the best survivor.\n"),
        None => format!(
            "{name} is stopped. It checks the other members when it starts, and recovers only if it is the best survivor.\n"
        ),
    };
    let _ = writeln!(text, "Its log ends with entry {index} of term {term}{}.", revision.unwrap_or_default());
    if let Some(lag) = survey.facts.and_then(|facts| facts.lag) {
        let _ =
            writeln!(text, "It has all writes that were acknowledged until {:.1} s ago.", lag.as_secs_f64());
    } else if survey.own.members.iter().any(|own| own.id == survey.own.member && own.learner) {
        text.push_str("It cannot tell how old its data is, because it is stopped, or has not been current since its start.\n");
    }
    if let Some(roster) = roster {
        text.push('\n');
        for (title, members) in
            [("lost", &roster.lost), ("without data", &roster.empty), ("other survivors", &roster.survivors)]
        {
            if !members.is_empty() {
                let _ = writeln!(text, "  {title}: {}", join_names(members));
            }
        }
    }
    for member in survey.own.members.iter().filter(|member| survey.moved.contains(&member.id)) {
        let _ = writeln!(text, "  {} has moved to {}", member.name, member.peer_urls.join(","));
    }
    let leases = match survey.facts {
        _ if options.keeps_leases => {
            "Leases stay valid, so a lock whose key is lost can have two holders.".to_owned()
        }
        Some(facts) => format!(
            "Leases cannot be renewed, and end after one TTL. That deletes their keys, of which the cluster has {}.",
            facts.leased_keys
        ),
        None => "Leases cannot be renewed, and end after one TTL. That deletes their keys.".to_owned(),
    };
    let site = survey
        .own
        .sites
        .site_of(survey.own.member)
        .filter(|_| survey.own.sites.active.is_some())
        .map_or_default(|site| format!(" and {site} the active site"));
    let (least, numbers) = if options.no_clock {
        (
            "exactly",
            "Restart the clients if more writes than that are lost. A repeated recovery needs a larger --bump-revision.",
        )
    } else {
        (
            "at least",
            "The jump breaks v2 clients that keep the index in 32 bits. For those, add --no-clock --bump-revision=100000000.",
        )
    };
    let _ = write!(
        text,
        "\nThe recovery makes {name} the only voter{site}, and deletes no file.\n\n  \
         Later writes are lost, also acknowledged ones. That includes changes of users and permissions.\n  \
         The revision and the v2 index jump ahead{}, and the history of keys is compacted, so watchers list again.\n  \
         {numbers}\n  \
         {leases}\n  \
         Clients have to log in again.\n\n\
         If the lost members can be started with their data, do that instead, which loses nothing. Otherwise make sure that\n\
         they are stopped or unreachable for clients, and that the longest TTL of a lock has passed since then.\n",
        options.revision_bump.map_or_default(|bump| format!(" by {least} {bump}"))
    );
    text
}

/// How `members` get back into the cluster. The flags of the recovered member are known only if it runs.
pub(super) fn next_steps<'a>(members: impl Iterator<Item = &'a MemberRecord>, survey: &Survey) -> String {
    let (grows_back, has_sites) =
        (survey.facts.map(|facts| facts.grows_back), survey.own.sites.active.is_some());
    let mut text = "\nRestart flanneld on every host, if you use Flannel: several versions do not get over the jump of the revision.\n\
        \nStart the other members with their usual settings. On a lost member that returns with its data, run\n\
        `kvorum recover --rejoin`. "
        .to_owned();
    text.push_str(match grows_back {
        Some(true) => "Those with --auto-rejoin or --auto-replace then join by themselves.\n",
        Some(false) => "Then add them, one after the other.\n",
        None => "With --auto-rejoin or --auto-replace, they then join by themselves.\nOtherwise add them, one after the other.\n",
    });
    if grows_back == Some(true) {
        return text;
    }
    text.push_str("Start a member that has no data with --initial-cluster-state=existing.\n");
    text.push_str("Use only this member as the endpoint, and repeat a command until it succeeds. ");
    text.push_str(if has_sites {
        "The members of this site\nget their votes by themselves.\n\n"
    } else {
        "`promote` reports a bad member ID\nuntil the member has started under its name.\n\n"
    });
    let is_survivor = |member: &&MemberRecord| {
        survey.own.recovery.iter().any(|record| record.survivors.contains(&member.id))
    };
    let (survivors, others): (Vec<_>, Vec<_>) = members.partition(is_survivor);
    for (number, member) in survivors.iter().chain(&others).enumerate() {
        if number == survivors.len() && number > 0 {
            text.push_str("\nAdd each of these only when it runs again, because it keeps the next one out until it has joined.\n\n");
        }
        let name = if member.is_started() { shell_quote(&member.name) } else { "NAME".to_owned() };
        let _ = writeln!(
            text,
            "  kvorumctl member add {name} --peer-urls={} --learner",
            shell_quote(member.peer_urls.join(","))
        );
        if !member.learner && !has_sites {
            let _ = writeln!(text, "  kvorumctl member promote {name}");
        }
    }
    text
}
