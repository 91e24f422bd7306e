//! `kvorum recover`: recovers a cluster from a lost quorum, or lets a member that has returned join the recovered cluster.
//!
//! The command only explains, asks and waits. The member checks everything again, and does the work.

mod choose;
mod member;
mod options;
mod report;

use std::error::Error;
use std::io::{stderr, stdout};
use std::process::ExitCode;
use std::time::Duration;

use datadir::DataDirError;
use lifecycle::decision::Verdict;
use lifecycle::recovery::{RecoveryAction, RecoveryRefusal, RecoveryRoster, Survey};

use self::member::{LocalMember, REQUEST_LIFETIME, poll};
use self::options::RecoverOptions;
use crate::commands::process::{print_stdout, write_ignoring_errors};

/// How long the command waits for members that are starting, or that have yet to notice that their leader is gone.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long it waits for the restart that carries out the plan.
const RESTART_TIMEOUT: Duration = Duration::from_mins(1);

/// Why the command has not done what was asked.
#[derive(Debug, thiserror::Error)]
enum RecoverError {
    #[error("the recovery is refused, and nothing was changed: {0}")]
    Refused(#[from] RecoveryRefusal),
    #[error(
        "the recovery is refused, and nothing was changed: {0}. Set the clock. If it is right, add --bump-revision=1000000000"
    )]
    Clock(types::ClockError),
    #[error(transparent)]
    Folder(#[from] DataDirError),
    #[error("cannot read the data of the stopped member: {}", stdx::error_chain(&**.0))]
    Unreadable(Box<dyn Error + Send + Sync>),
    #[error("the data of this member is damaged ({0}); run `kvorum verify`, or use another survivor")]
    Damaged(String),
    #[error("this member is fenced: {0}; see Fenced members in docs/operations/startup.md")]
    Fenced(Verdict),
    #[error("the member does not reply: it is still starting, or hangs; see its log, and repeat the command")]
    NoReply,
    #[error("the recovery was not confirmed, and nothing was changed; answer `yes`, or use --yes")]
    NotConfirmed,
    #[error(
        "the member has accepted the recovery, but has not finished it yet; see its log, and start it if it is stopped"
    )]
    Unfinished,
    #[error("this member runs, and has met no other history, so nothing was changed")]
    NotSuperseded,
    #[error(
        "this member serves a recovered cluster, and has met no other history, so nothing was changed; to give up that recovery, stop the member, and repeat the command"
    )]
    MustStopToGiveUp,
    #[error(
        "the recovery of this member was given up, but it runs, so nothing was changed; stop it, and repeat the command"
    )]
    MustStopToKeep,
    #[error(
        "the other side was given up already, so nothing was changed; run `kvorum recover --keep` beside one member of the side to keep"
    )]
    BothSides,
}

/// Runs the subcommand with the arguments after `recover`.
pub(super) fn run(words: &[String], environment: &[(String, String)]) -> ExitCode {
    let options = match RecoverOptions::parse(words, environment) {
        Ok(Some(options)) => options,
        Ok(None) => return print_stdout(&options::usage()),
        Err(why) => {
            write_ignoring_errors(&mut stderr(), &format!("{}\nkvorum: {why}\n", options::usage()));
            return ExitCode::from(2);
        }
    };
    let action = if options.rejoins {
        choose::rejoin
    } else if options.keeps {
        choose::keep
    } else {
        recover
    };
    match LocalMember::open(&options).map_err(RecoverError::from).and_then(|member| action(&member, &options))
    {
        Ok(text) => print_stdout(&text),
        Err(RecoverError::NotSuperseded | RecoverError::Folder(DataDirError::Absent { .. }))
            if options.rejoins && datadir::last_moved_aside(&options.data_dir).is_some() =>
        {
            print_stdout(
                "This member has already moved its data aside, and has met no other history since.\n",
            )
        }
        Err(error) => {
            write_ignoring_errors(&mut stderr(), &format!("kvorum: {error}\n"));
            ExitCode::FAILURE
        }
    }
}

const DRY_RUN: &str = "\nThis was a dry run, so nothing was changed.\n";

fn recover(member: &LocalMember<'_>, options: &RecoverOptions) -> Result<String, RecoverError> {
    if let Some(verdict) = member.verdict() {
        return Err(RecoverError::Fenced(verdict));
    }
    if !member.wait_for_plan(SETTLE_TIMEOUT) {
        return Ok(
            "This member has already accepted a recovery. It finishes that when it starts.\n".to_owned()
        );
    }
    let (survey, roster) = match check(options, || member.survey())? {
        (survey, Err(RecoveryRefusal::AlreadyRecovered)) => {
            return Ok(describe_recovered("has already been", &survey));
        }
        (survey, roster) => (survey, roster?),
    };
    let check_bump =
        |survey: &Survey| options.exact_bump().map_or(Ok(()), |bump| survey.check_exact_bump(bump));
    check_bump(&survey)?;
    if options.revision_bump.is_none() {
        let wall_ns = stdx::Clock::wall_ns(&stdx::SystemClock);
        types::RevisionClock::for_fork(wall_ns, survey.own.handshake.last_entry.0)
            .map_err(RecoverError::Clock)?;
    }
    write_ignoring_errors(&mut stdout(), &report::consequences(&survey, roster.as_ref(), options));
    if options.is_dry_run {
        return Ok(DRY_RUN.to_owned());
    }
    confirm(options, "Recover the cluster?")?;
    if survey.facts.is_none() {
        member.leave_request(RecoveryAction::Recover)?;
        let others = survey.own.members.iter().filter(|other| other.id != survey.own.member);
        return Ok(format!(
            "{}At its start, it repeats the checks, and logs `recovered the cluster`.\n{}",
            describe_pending_request(member),
            report::next_steps(others, &survey)
        ));
    }
    let confirmed = member.request(RecoveryAction::Recover)?;
    confirmed.check(&options.lost)?;
    check_bump(&confirmed)?;
    if !member.wait_for_plan(RESTART_TIMEOUT) {
        return Err(RecoverError::Unfinished);
    }
    let survey = member.request(RecoveryAction::Survey).map_err(|_| RecoverError::Unfinished)?;
    Ok(format!("\n{}", describe_recovered("is", &survey)))
}

/// Without the answers of the others, there is no roster.
type CheckedSurvey = (Survey, Result<Option<RecoveryRoster>, RecoveryRefusal>);

/// Repeats `survey` until its result is not about to change.
fn check(
    options: &RecoverOptions,
    survey: impl Fn() -> Result<Survey, RecoverError>,
) -> Result<CheckedSurvey, RecoverError> {
    let once = || {
        let survey = survey()?;
        let roster = match survey.answers {
            Some(_) => survey.check(&options.lost).map(Some),
            None => survey.resolve_lost(&options.lost).map(|_| None),
        };
        Ok((survey, roster))
    };
    let is_settled = |result: &Result<CheckedSurvey, _>| {
        !matches!(result, Ok((_, Err(RecoveryRefusal::Starting(_) | RecoveryRefusal::HasLeader(_)))))
    };
    poll(SETTLE_TIMEOUT, || Some(once()).filter(is_settled)).unwrap_or_else(once)
}

fn describe_recovered(verb: &str, survey: &Survey) -> String {
    let revision = survey.facts.map(|facts| format!(", and serves at revision {}", facts.revision));
    let steps = report::next_steps(survey.own.former_members().iter(), survey);
    format!("The cluster {verb} recovered{}.\n{steps}", revision.unwrap_or_default())
}

fn describe_pending_request(member: &LocalMember<'_>) -> String {
    let (minutes, file) = (REQUEST_LIFETIME.as_secs() / 60, member.request_path());
    format!(
        "\nStart this member within {minutes} minutes. To cancel the request instead, remove {}.\n",
        file.display()
    )
}

fn confirm(options: &RecoverOptions, question: &str) -> Result<(), RecoverError> {
    if options.is_confirmed || super::process::ask(question) {
        Ok(())
    } else {
        Err(RecoverError::NotConfirmed)
    }
}
