//! `--rejoin` and `--keep`: the choice between the two sides of a recovery. Neither deletes anything.

use lifecycle::Successor;
use lifecycle::decision::{Answer, Verdict};
use lifecycle::recovery::RecoveryAction;

use super::member::{LocalMember, ask_peers};
use super::options::RecoverOptions;
use super::{DRY_RUN, RecoverError, confirm, describe_pending_request};

const REJOINS: &str = "When this member runs and reaches the other side, it moves its data to a directory named `fenced-ID`, and\n\
    joins as a new member. Keep that data as long as you may need writes that the other side lacks.\n";
const MOVED_ASIDE: &str = "The history that it has left is in its directory `fenced-ID`, from which `kvorumctl snapshot restore` makes a cluster.\n";
const RESTART_CLIENTS: &str = "\nRestart all clients that have used the side which is given up, such as kube-apiserver, Patroni and flanneld.\n\
    They have seen revisions and terms that the other side does not have.\n";

/// Gives up the member's history.
pub(super) fn rejoin(member: &LocalMember<'_>, options: &RecoverOptions) -> Result<String, RecoverError> {
    let survey = match member.verdict() {
        Some(Verdict::Rejoining) => return Ok(REJOINS.to_owned()),
        Some(Verdict::Superseded) => return join(member, options, &member.successor()?, REJOINS),
        // A successor would be left from a verdict that was undone.
        Some(Verdict::Replaced | Verdict::Unknown) => {
            return join(member, options, &Successor::default(), REJOINS);
        }
        Some(verdict) => return Err(RecoverError::Fenced(verdict)),
        None => survey_with_choice(member)?,
    };
    let is_running = survey.facts.is_some();
    match Successor::for_giving_up(&survey.own) {
        _ if survey.has_sibling => {}
        Some(_) if is_running => return Err(RecoverError::MustStopToGiveUp),
        None if is_running => return Err(RecoverError::NotSuperseded),
        Some(lost) => {
            let text = format!(
                "This member gives up the recovery, and serves no more. `kvorum recover --keep` undoes that.\n{REJOINS}{RESTART_CLIENTS}"
            );
            return join(member, options, &lost, &text);
        }
        None => {}
    }
    if options.is_dry_run {
        return Ok(format!("{REJOINS}{DRY_RUN}"));
    }
    confirm(options, "This member is not fenced. Give up its history if it meets another one?")?;
    if is_running {
        member.request_rejoin()?;
        return Ok(format!("{REJOINS}{RESTART_CLIENTS}"));
    }
    member.leave_request(RecoveryAction::Rejoin)?;
    Ok(format!("{REJOINS}{}", describe_pending_request(member)))
}

fn join(
    member: &LocalMember<'_>,
    options: &RecoverOptions,
    successor: &Successor,
    text: &str,
) -> Result<String, RecoverError> {
    let answers = ask_peers(successor.peer_urls.clone())?.unwrap_or_default();
    if successor.is_given_up_too(answers.iter().filter_map(Answer::status)) {
        return Err(RecoverError::BothSides);
    } else if options.is_dry_run {
        return Ok(format!("{text}{DRY_RUN}"));
    } else if member.verdict().is_none() {
        confirm(
            options,
            "Give up the recovery, with all writes since then, and go back to the members that were lost?",
        )?;
    }
    member.allow_rejoin(successor)?;
    Ok(text.to_owned())
}

/// Gives up the other side.
pub(super) fn keep(member: &LocalMember<'_>, options: &RecoverOptions) -> Result<String, RecoverError> {
    let other_side = match member.verdict() {
        Some(Verdict::Superseded | Verdict::Rejoining) => member.successor()?,
        Some(verdict) => return Err(RecoverError::Fenced(verdict)),
        None => match survey_with_choice(member)? {
            survey if !survey.own.is_given_up() => {
                let earlier = datadir::last_moved_aside(&options.data_dir).map_or("", |_| MOVED_ASIDE);
                return Ok(format!("This member is not fenced, so nothing was changed.\n{earlier}"));
            }
            survey if survey.facts.is_some() => return Err(RecoverError::MustStopToKeep),
            survey => Successor::new(&survey.own, &survey.own),
        },
    };
    let text = format!(
        "This member serves its history again when it runs, and so do the fenced members of its side that reach it.\n\
         The members of the other side stop when they meet it; run `kvorum recover --rejoin` beside each of those.\n\
         If most members of this side have joined the other one already, it has no quorum. To undo this command, stop a member of\n\
         the other side, and run it there.\n{RESTART_CLIENTS}"
    );
    if options.is_dry_run {
        return Ok(text + DRY_RUN);
    }
    confirm(options, "Keep this member's history, and give up all writes that only the other side has?")?;
    member.keep_history(other_side)?;
    Ok(text)
}

/// The member may not have run since the last command.
fn survey_with_choice(member: &LocalMember<'_>) -> Result<lifecycle::recovery::Survey, RecoverError> {
    let mut survey = member.survey()?;
    survey.own.handshake.records.add_choice_of(&member.successor()?);
    Ok(survey)
}
