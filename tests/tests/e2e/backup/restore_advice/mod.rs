//! Each member follows the options and commands that its own `kvorum restore` prints. That must end in one cluster with the data.

mod backups;
mod machine;

use std::fs::{self, File};
use std::process::Command;

use ::tests::cluster::Member;
use ::tests::etcdctl::kvorumctl_command;
use ::tests::operator_actions::{add_member, save_snapshot, wait_voters};
use ::tests::v2::V2Client;
use ::tests::{Cluster, ServerBinary, free_port, repository_root, until};
use anyhow::{Context as _, ensure};

use super::member_restore::{HELD, SNAPSHOT, TIMEOUT, WAL_DIR, config, expect};
use crate::support::{file_names, wait_archived};

const ALL: [usize; 3] = [0, 1, 2];
const FORCE: &str = "--force-new-cluster";

fn members(cluster: &Cluster) -> [&Member; 3] {
    ALL.map(|number| cluster.member(number))
}

fn write(member: &Member, value: &str) -> anyhow::Result<()> {
    V2Client::new(&[member.address()], TIMEOUT).request("PUT", "/key", &[("value", value)])?;
    member.client()?.put("key", value).map(drop)
}

/// Three killed members with the value `old`, and a snapshot with `saved`. The cluster has grown from `size` before that.
fn prepare(size: usize, flags: &[&str]) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::start(&config(size, flags)?)?;
    for _ in size..ALL.len() {
        add_member(&mut cluster, &[0])?;
    }
    write(cluster.member(0), "saved")?;
    save_snapshot(&cluster, 0)?;
    write(cluster.member(0), "old")?;
    cluster.wait_equal_hashes(&ALL)?;
    cluster.kill_members(&ALL)?;
    Ok(cluster)
}

fn expect_one_cluster(cluster: &mut Cluster, value: &str) -> anyhow::Result<()> {
    cluster.start_all()?;
    wait_voters(cluster, ALL.len())?;
    for member in members(cluster) {
        assert_eq!(member.client()?.get("key")?.as_deref(), Some(value));
        assert_eq!(
            V2Client::new(&[member.address()], TIMEOUT).request("GET", "/key", &[])?.node("value"),
            value
        );
    }
    cluster.kill_members(&ALL)
}

/// Waits until the first member has written a snapshot of its current history to `../archive`, and returns its path from there.
fn wait_archived_snapshot(cluster: &Cluster) -> anyhow::Result<String> {
    let (first, archive) = (cluster.member(0), cluster.dir().join("archive"));
    first.wait_history_id()?;
    let history =
        format!("{:016x}", first.peer_status()?["history"]["Named"][0].as_u64().context("no history")?);
    let is_current =
        |name: &String| name.contains(&history) && matches!(name.split_once('.'), Some((_, "db" | "db.age")));
    let find = || file_names(&archive).ok()?.into_iter().find(is_current);
    Ok(format!("../archive/{}", until(TIMEOUT, find).context("no snapshot is written")?))
}

/// `kvorum restore` in a shell that has none of the member's settings.
fn bare_command(member: &Member, words: &str) -> anyhow::Result<Command> {
    let mut command = Command::new(ServerBinary::kvorum()?.path);
    command.arg("restore").args(words.split(' ')).arg("--yes").current_dir(member.dir());
    Ok(command)
}

/// Repeats a restore with the option or the command of each refusal, which must be a new one. Returns all that was printed.
fn follow(member: &Member, source: &str) -> anyhow::Result<String> {
    let (mut words, mut printed) = (source.to_owned(), String::new());
    loop {
        let output = member.restore_command(&words.split(' ').collect::<Vec<_>>()).output()?;
        let refusal = String::from_utf8(output.stderr)?;
        let is_new = !printed.contains(&refusal);
        printed.extend([&String::from_utf8(output.stdout)?, &refusal].map(String::as_str));
        if output.status.success() {
            return Ok(printed);
        }
        ensure!(is_new, "the advice makes no progress:\n{printed}");
        if let Some(command) = refusal.lines().find_map(|line| line.strip_prefix("  kvorum restore ")) {
            command.clone_into(&mut words);
            continue;
        }
        let text: Vec<_> = refusal.split_whitespace().collect();
        let is_advice =
            |pair: &&[&str]| matches!(pair[0], "add" | "Add" | "with") && pair[1].starts_with("--");
        let options: Vec<_> = text.windows(2).filter(is_advice).collect();
        ensure!(options.len() == 1, "the advice is not one option:\n{printed}");
        words.extend([" ", options[0][1]]);
    }
}

/// Some member must print each of the `messages`.
fn follow_on_all(cluster: &Cluster, source: &str, messages: &[&str]) -> anyhow::Result<()> {
    let printed = members(cluster)
        .into_iter()
        .map(|member| follow(member, source))
        .collect::<anyhow::Result<String>>()?;
    ensure!(messages.iter().all(|text| printed.contains(text)), "not all of {messages:?} are in:\n{printed}");
    Ok(())
}

#[test]
fn restore_without_settings_asks_for_them_and_takes_the_list_from_the_backup() -> anyhow::Result<()> {
    let mut cluster = prepare(3, &[])?;
    cluster.member(0).wipe()?;
    cluster.member(1).wipe()?;
    for member in members(&cluster) {
        let mut command = bare_command(member, SNAPSHOT)?;
        expect(&mut command, 1, "no setting names a data directory")?;
        command.env("KVORUM_DEFAULT_DATA_DIR", member.data_dir());
        ensure!(!expect(&mut command, 1, "sees neither the member's name")?.contains('='));
        ensure!(!expect(command.arg("--name=default"), 1, "is not known as a voter")?.contains('='));
        let advice = expect(command.args(["--name", &member.setup.name]), 1, "of the old cluster, add ")?;
        expect(command.args(advice.split(' ').next()), 0, "restored ")?;
    }
    expect_one_cluster(&mut cluster, "saved")?;
    cluster.mark_passed()
}

#[test]
fn single_member_without_a_list_is_advised_its_new_address() -> anyhow::Result<()> {
    let old = Cluster::start(&config(1, &[])?)?;
    write(old.member(0), "saved")?;
    save_snapshot(&old, 0)?;
    let mut new = Cluster::new_unstarted(&config(1, &[])?)?;
    let member = new.member(0);
    fs::copy(old.member(0).dir().join(SNAPSHOT), member.dir().join(SNAPSHOT))?;
    let mut command = bare_command(member, &format!("{SNAPSHOT} --data-dir=data"))?;
    command.args(["--name", &member.setup.name, "--initial-advertise-peer-urls", &member.setup.peer_url()]);
    let advice = expect(&mut command, 1, "of the old cluster, add ")?;
    expect(command.args(advice.split(' ').next()), 0, "restored ")?;
    new.start_all()?;
    assert_eq!(new.member(0).client()?.get("key")?.as_deref(), Some("saved"));
    old.mark_passed()?;
    new.mark_passed()
}

#[test]
fn single_member_without_a_name_is_restored_as_default() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&config(1, &["--name=default"])?)?;
    let member = cluster.member_mut(0);
    member.setup.initial_cluster.clear();
    member.start()?;
    write(member, "saved")?;
    save_snapshot(&cluster, 0)?;
    let member = cluster.member_mut(0);
    member.kill()?;
    member.wipe()?;
    let mut command = bare_command(member, &format!("{SNAPSHOT} --data-dir=data"))?;
    let name = expect(&mut command, 1, "set --name to ")?;
    let advice = expect(command.args(["--name", &name]), 1, "of the old cluster, add ")?;
    expect(command.args(advice.split(' ').next()), 0, "restored ")?;
    member.start()?;
    assert_eq!(member.client()?.get("key")?.as_deref(), Some("saved"));
    cluster.mark_passed()
}

#[test]
fn new_members_without_a_list_give_one_and_correct_a_wrong_name() -> anyhow::Result<()> {
    let old = prepare(3, &[])?;
    let mut new = Cluster::new_unstarted(&config(3, &[])?)?;
    fs::copy(old.member(0).dir().join(SNAPSHOT), new.member(0).dir().join(SNAPSHOT))?;
    for member in members(&new) {
        let mut command = bare_command(member, &format!("{SNAPSHOT} --data-dir=data --name=other"))?;
        let option = expect(&mut command, 1, "check --name, and add ")?;
        command.args(option.split(' ').next()).arg(&member.setup.initial_cluster);
        let options = expect(&mut command, 1, "; check ")?;
        assert_eq!(options, "--name, --initial-advertise-peer-urls and --initial-cluster");
        expect(command.args(["--name", &member.setup.name]), 0, "restored ")?;
    }
    expect_one_cluster(&mut new, "saved")?;
    old.mark_passed()?;
    new.mark_passed()
}

#[test]
fn list_from_a_backup_before_a_move_is_corrected_by_the_moved_member() -> anyhow::Result<()> {
    let mut cluster = prepare(3, &[])?;
    let moved = &mut cluster.member_mut(2).setup;
    let old_url = moved.peer_url();
    moved.peer_port = free_port()?;
    moved.advertised_port = moved.peer_port;
    let new_url = moved.peer_url();
    for number in ALL {
        let member = cluster.member_mut(number);
        member.setup.initial_cluster = member.setup.initial_cluster.replace(&old_url, &new_url);
        member.wipe()?;
    }
    let restore = |number, option: &str| {
        cluster.member(number).restore_command(&[
            SNAPSHOT,
            "--yes",
            option.split(' ').next().unwrap_or(option),
        ])
    };
    let outdated = expect(&mut cluster.member(0).restore_command(&[SNAPSHOT]), 1, ". Add ")?;
    ensure!(outdated.contains(&old_url), "{outdated}");
    for number in [0, 1] {
        expect(&mut restore(number, &outdated), 0, "restored ")?;
    }
    let corrected = expect(&mut restore(2, &outdated), 1, "If this member has moved, add ")?;
    for number in ALL {
        expect(&mut restore(number, &corrected), 0, "restored ")?;
    }
    expect_one_cluster(&mut cluster, "saved")?;
    cluster.mark_passed()
}

#[test]
fn advised_list_and_bump_are_the_same_on_all_members_of_a_grown_cluster() -> anyhow::Result<()> {
    let mut cluster = prepare(1, &[])?;
    cluster.member(0).wipe()?;
    follow_on_all(
        &cluster,
        SNAPSHOT,
        &["the backup has the members", "the old data has the members", "add --yes"],
    )?;
    expect_one_cluster(&mut cluster, "saved")?;
    follow_on_all(&cluster, &format!("{SNAPSHOT} {HELD}"), &["would go back"])?;
    expect_one_cluster(&mut cluster, "saved")?;
    cluster.mark_passed()
}

#[test]
fn earlier_forced_start_splits_no_restored_cluster() -> anyhow::Result<()> {
    let mut cluster = prepare(3, &[])?;
    let member = cluster.member_mut(0);
    member.setup.flags.push(FORCE.to_owned());
    member.start()?;
    member.kill()?;
    expect(&mut member.restore_command(&[SNAPSHOT, "--yes"]), 1, "is set (variable ETCD_FORCE_NEW_CLUSTER)")?;
    // A cluster of one cannot split.
    follow(
        member,
        &format!("{SNAPSHOT} --dry-run --initial-cluster={}={}", member.setup.name, member.setup.peer_url()),
    )?;
    member.setup.flags.pop();
    follow_on_all(&cluster, SNAPSHOT, &["the old data has the members"])?;
    expect_one_cluster(&mut cluster, "saved")?;
    cluster.mark_passed()
}

#[test]
fn printed_commands_put_the_old_data_back_after_a_kill_and_remove_it() -> anyhow::Result<()> {
    let mut cluster = prepare(3, &[])?;
    let mut removals = Vec::new();
    for (member, step) in members(&cluster).into_iter().zip([2, 4, 5]) {
        expect(&mut member.restore_command(&["--yes"]), 1, "name a snapshot")?;
        let mut command = member.restore_command(&["-"]);
        expect(&mut command, 2, "add --yes")?;
        expect(command.arg("--yes"), 1, "add `< FILE`")?;
        command.stdin(File::open(member.dir().join(SNAPSHOT))?);
        let put_back = expect(&mut command, 0, "stop the member, and run: kvorum restore ")?;
        let killed = bare_command(member, &put_back)?
            .env("KVORUM_FAILPOINT", format!("during-replace:{step}"))
            .output()?;
        ensure!(killed.status.code().is_none(), "step {step}: {killed:?}");
        expect(&mut member.restore_command(&["--remove-old"]), 1, "or use --put-back")?;
        removals.push(expect(&mut bare_command(member, &put_back)?, 0, "works, run: kvorum restore ")?);
        expect(&mut bare_command(member, &put_back)?, 1, "nothing is left to do")?;
    }
    for (member, removal) in members(&cluster).into_iter().zip(removals) {
        expect(&mut bare_command(member, &removal)?, 0, "The old data is deleted")?;
    }
    expect_one_cluster(&mut cluster, "old")?;
    cluster.mark_passed()
}

#[test]
fn advice_about_a_log_without_its_data_directory_leads_to_the_data() -> anyhow::Result<()> {
    let mut cluster = prepare(3, &[WAL_DIR])?;
    for member in members(&cluster) {
        member.wipe()?;
        expect(&mut member.restore_command(&[SNAPSHOT, "--yes"]), 1, "add --wal-dir too")?;
        let give_up =
            expect(&mut member.restore_command(&["missing.db", WAL_DIR]), 1, "run: kvorum restore ")?;
        expect(&mut bare_command(member, &give_up)?, 0, "restore.tmp")?;
        expect(&mut member.restore_command(&[SNAPSHOT, "--yes", WAL_DIR]), 0, "That is only a log")?;
    }
    expect_one_cluster(&mut cluster, "saved")?;
    cluster.mark_passed()
}

#[test]
fn advice_about_a_data_directory_as_source_names_enough_flags() -> anyhow::Result<()> {
    let mut cluster = prepare(3, &[])?;
    fs::rename(cluster.member(0).data_dir(), cluster.dir().join("copy"))?;
    for member in members(&cluster) {
        let advice = expect(&mut member.restore_command(&["../copy"]), 1, "kvorumctl snapshot restore ")?;
        if member.data_dir().exists() {
            fs::rename(member.data_dir(), member.dir().join("aside"))?;
        }
        let mut command = kvorumctl_command()?;
        command.args(["snapshot", "restore"]).current_dir(member.dir());
        for (flag, value) in [
            ("--from-data-dir", "../copy"),
            ("--name", &member.setup.name),
            ("--data-dir", "data"),
            ("--initial-advertise-peer-urls", &member.setup.peer_url()),
            ("--initial-cluster", &member.setup.initial_cluster),
        ] {
            ensure!(advice.contains(flag), "{advice}");
            command.args([flag, value]);
        }
        expect(command.env("ETCD_FORCE_NEW_CLUSTER", "true"), 0, "warning: ETCD_FORCE_NEW_CLUSTER")?;
    }
    expect_one_cluster(&mut cluster, "old")?;
    cluster.mark_passed()
}

#[test]
fn advice_about_an_archive_with_two_histories_leads_to_one_of_them() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&config(3, &[])?)?;
    cluster.member_mut(0).setup.flags.push("--archive-dir=../archive".to_owned());
    for is_restored in [false, true] {
        cluster.start_all()?;
        let first = cluster.member(0);
        let snapshot = wait_archived_snapshot(&cluster)?;
        ensure!(first.client()?.get("key")?.is_some() == is_restored);
        write(first, "archived")?;
        wait_archived(first)?;
        cluster.kill_members(&ALL)?;
        if !is_restored {
            let mut alone = cluster.member(1).restore_command(&[&snapshot, "--dry-run"]);
            let option = expect(&mut alone, 0, "restored only with ")?;
            follow_on_all(&cluster, &format!("{snapshot} {option}"), &["the end of the archive"])?;
        }
    }
    follow_on_all(&cluster, "../archive", &["to restore history"])?;
    expect_one_cluster(&mut cluster, "archived")?;
    cluster.mark_passed()
}

#[test]
fn database_of_etcd_is_restored_on_other_members_with_a_warning_about_v2() -> anyhow::Result<()> {
    const DATABASE: &str = "plain-converted/data/etcd-backup/member/snap/db";
    const WARNING: &str = "no v2 keys, users or roles";
    let mut cluster = Cluster::new_unstarted(&config(3, &[])?)?;
    let fixture = repository_root().join("tests/fixtures/conversions-ac9e4cb.tar.gz");
    let mut tar = Command::new("tar");
    expect(
        tar.args(["--no-same-owner", "-xzf"]).arg(fixture).arg(DATABASE).current_dir(cluster.dir()),
        0,
        "",
    )?;
    let words = ["snapshot", "restore", DATABASE, "--skip-hash-check", "--dry-run"];
    expect(kvorumctl_command()?.args(words).current_dir(cluster.dir()), 0, WARNING)?;
    follow_on_all(
        &cluster,
        &format!("../{DATABASE}"),
        &["add --skip-hash-check", "the backup has the members", WARNING],
    )?;
    cluster.start_all()?;
    wait_voters(&cluster, ALL.len())?;
    assert_eq!(cluster.member(0).client()?.get("a")?.as_deref(), Some("3"));
    cluster.mark_passed()
}
