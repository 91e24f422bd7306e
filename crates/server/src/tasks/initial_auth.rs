//! With `--initial-root-password-file`, the leader turns authentication on, and the other members find out whether it will.
//!
//! The leader plans ordinary commands from the users and roles that it finds, so a new leader goes on wherever the last one
//! stopped. It cannot tell who gave an existing root its password, so it deletes that user and adds it again.
//! These are the users of v3. They also protect v2, unless that has its own, which are left alone.
//!
//! INVARIANT: a late step never resets a password. Each is proposed as a chore of the term in which a linearizable read has just
//! found authentication off. If another member enables it in between, the state machine refuses to delete or to add root.

use std::time::Duration;

use auth::Auth;
use command::{Command, CommandError};
use raft_node::ProposalKind;
use tokio::time::{sleep, timeout};
use types::{AuthChange, Author, MemberCondition, MemberId, MemberState, NextStep, ROOT, Term};

use crate::auth::authenticator::auth_error;
use crate::auth::passwords::{Passwords, QUEUE_MAX};
use crate::config::InitialRootPassword;
use crate::node::Node;
use crate::node::required_auth::leader_enables_auth;
use crate::state::ticket::ConfirmedLeader;
use crate::tasks::upgrade::query_peer_versions;

/// The pause between two rounds.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The time limit for a read or a step. The next round plans again.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs until it is dropped.
pub(crate) async fn run(node: &Node) {
    let Some(password) = &node.config.auth.initial_root_password else { return std::future::pending().await };
    let me = node.peers.identity.member;
    loop {
        if !node.lacks_required_auth() {
            report(node, None);
        } else if let Some((term, leader)) = confirm_leader(node).await {
            // Only now is it certain that this member is not just replaying its log.
            if node.lacks_required_auth()
                && let Some(condition) = find_condition(node, password, leader).await
            {
                report(node, Some(condition));
            }
            if leader == me && node.lacks_required_auth() {
                enable(node, password, term).await;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Makes a linearizable read.
async fn confirm_leader(node: &Node) -> Option<ConfirmedLeader> {
    timeout(STEP_TIMEOUT, node.read_index()).await.ok()?.ok()?
}

/// Whether `leader` will turn authentication on, as the condition of this member. `None` if it does not answer.
async fn find_condition(
    node: &Node,
    password: &InitialRootPassword,
    leader: MemberId,
) -> Option<MemberCondition> {
    let obstacle = if leader == node.peers.identity.member {
        let InitialRootPassword::Unusable(why) = password else { return Some(leader_enables_auth()) };
        format!("this leader cannot turn it on: {why}; correct the file, and restart this member")
    } else {
        let version = query_peer_versions(node, [leader].into_iter()).await.remove(&leader)?;
        let name =
            node.state.load().members.get(leader).map(|leader| leader.name).filter(|name| !name.is_empty());
        let name = name.unwrap_or_else(|| leader.to_string());
        match version.enables_auth {
            Some(true) => return Some(leader_enables_auth()),
            Some(false) => format!(
                "the leader {name} cannot use its own file; correct that file, and restart the leader"
            ),
            // A member that is starting has no figures, and leads no more.
            None if version.applied.is_none() => return None,
            None => format!("the leader {name} lacks that setting; give it to all members, or to none"),
        }
    };
    let reason = format!("it has --initial-root-password-file, but authentication is off, and {obstacle}");
    Some(MemberState::Waiting.because(reason, NextStep::CorrectFlags))
}

fn report(node: &Node, condition: Option<MemberCondition>) {
    let before = std::mem::replace(&mut *node.required_auth.condition.lock(), condition.clone());
    if before == condition {
        return;
    }
    node.peers.changed.notify_one();
    if let Some(MemberCondition { reason, next_step: NextStep::CorrectFlags, .. }) = condition {
        tracing::warn!(reason, "not serving clients, because authentication is off");
    }
}

/// Turns authentication on, as the leader of `term`. `None` if a step was not taken.
async fn enable(node: &Node, password: &InitialRootPassword, term: Term) -> Option<()> {
    let hash = match password {
        InitialRootPassword::Plain(plain) => {
            Passwords::new(1, QUEUE_MAX).hash(plain.clone(), node.config.auth.bcrypt_cost).await.ok()?
        }
        InitialRootPassword::Hash(hash) => String::from_utf8_lossy(hash.expose()).into_owned(),
        InitialRootPassword::Unusable(_) => return None,
    };
    let steps: Vec<Command> = plan_steps(&node.state.load().auth, hash).map(Command::Auth).collect();
    // Before the steps, because no later leader would say it after the last one.
    let others = other_roots(&node.state.load().auth);
    if !others.is_empty() {
        tracing::warn!(
            users = others.join(","),
            "other users than root have the role root, and keep their passwords; delete those that you do not know"
        );
    }
    for step in &steps {
        take_step(node, step, term).await?;
        fail::fail_point!("after-initial-auth-step");
    }
    tracing::info!("turned authentication on, with root's password from --initial-root-password-file");
    if let Some(record) = node.own_audit_record("InitialAuthEnable", "v3") {
        record.entry().require_line();
    }
    Some(())
}

/// `None` unless the step has succeeded. The later steps rely on it.
async fn take_step(node: &Node, step: &Command, term: Term) -> Option<()> {
    if confirm_leader(node).await? != (term, node.peers.identity.member) || !node.lacks_required_auth() {
        return None;
    }
    // Unlike `Author::Member`, this author may change users only while authentication is off.
    let entry = step.encode(&Author::Nobody);
    let cause = match node.propose_within(STEP_TIMEOUT, entry, ProposalKind::Chore(term)).await?.result {
        Ok(_) => return Some(()),
        Err(CommandError::Auth(why)) => auth_error(why).to_string(),
        Err(_) => "it was refused when it was applied".to_owned(),
    };
    tracing::warn!(cause, "a step towards authentication has failed; trying again");
    sleep(STEP_TIMEOUT).await;
    None
}

/// The users besides root that have the role root.
fn other_roots(auth: &Auth) -> Vec<String> {
    auth.users().into_iter().filter(|user| user != ROOT && auth.has_role(user, ROOT)).collect()
}

/// Changing the password would not do here: a root that was added without one cannot get one.
fn plan_steps(auth: &Auth, hash: String) -> impl Iterator<Item = AuthChange> + use<> {
    let root = || ROOT.to_owned();
    let add_role = auth.permissions(ROOT).is_err().then(|| AuthChange::AddRole { name: root() });
    let delete_root = auth.user_roles(ROOT).is_ok().then(|| AuthChange::DeleteUser { name: root() });
    add_role.into_iter().chain(delete_root).chain([
        AuthChange::AddUser { name: root(), hash: Some(hash) },
        AuthChange::GrantRole { user: root(), role: root() },
        AuthChange::Enable,
    ])
}
