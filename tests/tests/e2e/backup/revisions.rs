//! After a restore, no revision, v2 index or term is used again, and no lock has two holders. The machines are empty, so
//! only the clock can tell how far the lost cluster went.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use ::tests::cluster::{LagInjector, Member};
use ::tests::etcdctl::{kvorumctl, kvorumctl_command};
use ::tests::metrics::metric_sum;
use ::tests::operator_actions::{KEEP_HISTORY, restore_flags, restore_snapshot, save_snapshot};
use ::tests::v2::V2Client;
use ::tests::{Cluster, revision_clock, until};
use anyhow::{Context as _, ensure};

use super::member_restore::{HELD, config, expect};
use crate::cluster::startup::{
    ALL, TIMEOUT, expect_exit, expect_log, expect_value, lose_volumes, start, wait_raft_started, write,
};
use crate::counters::{Counters, LARGE_BUMP, NO_CLOCK, expect_jump, expect_new_history, write_v2};
use crate::support::{make_leader, renew};

const MILLION: u64 = 1_000_000;
const BILLION: u64 = 1_000_000_000;
/// The names under which `restore_command` restores.
const PROGRAMS: [&str; 4] = ["kvorum", "kvorumctl", "etcdutl", "etcdctl"];
/// What a restore leaves in the log.
const RESTORED_INDEX: u64 = 2;

/// A running member with the value `first`, the numbers at which it was saved, and the snapshot.
fn start_and_save() -> anyhow::Result<(Cluster, Counters, PathBuf)> {
    let cluster = Cluster::start(&config(1, &[])?)?;
    write(&cluster, &[0], "first")?;
    let saved = write_v2(cluster.member(0), "first")?;
    let file = cluster.dir().join("first.db");
    fs::rename(save_snapshot(&cluster, 0)?, &file)?;
    Ok((cluster, saved, file))
}

/// Writes through both APIs.
fn write_lost(cluster: &Cluster, members: &[usize]) -> anyhow::Result<Counters> {
    write(cluster, members, "lost")?;
    write_v2(cluster.member(members[0]), "lost")
}

fn restore_command(member: &Member, program: &str, file: &Path) -> anyhow::Result<Command> {
    let file = file.to_string_lossy();
    if program == "kvorum" {
        return Ok(member.restore_command(&[&file, "--yes"]));
    }
    let mut command = kvorumctl_command()?;
    command.arg0(program).args(["snapshot", "restore", &file]).args(restore_flags(member, "restored"));
    command.envs(member.setup.environment.clone());
    Ok(command)
}

/// Empties the only member, and starts it from `file`. The restore must print `text`.
fn restore_and_start(
    cluster: &mut Cluster,
    program: &str,
    file: &Path,
    flags: &[&str],
    text: &str,
) -> anyhow::Result<()> {
    lose_volumes(cluster, &[0])?;
    expect(restore_command(cluster.member(0), program, file)?.args(flags), 0, text)?;
    cluster.restart(0)?;
    expect_value(cluster, &[0], "first")
}

fn level(member: &Member) -> anyhow::Result<u64> {
    Ok(metric_sum(member.address(), "kvorum_cluster_level", "")? as u64)
}

#[test]
fn numbers_rise_with_each_restore_of_any_snapshot_under_every_name() -> anyhow::Result<()> {
    for program in PROGRAMS {
        let (mut cluster, saved, first) = start_and_save()?;
        let (later, mut seen) = (cluster.dir().join("snapshot.db"), vec![saved, write_lost(&cluster, &[0])?]);
        for (round, file) in [&first, &first, &later, &later, &first].into_iter().enumerate() {
            let since = revision_clock::now();
            restore_and_start(&mut cluster, program, file, &[], &KEEP_HISTORY.join(" "))?;
            let now = expect_jump(cluster.member(0), since, &seen);
            seen.push(now.with_context(|| format!("restore {round} by {program}"))?);
            if round == 1 {
                save_snapshot(&cluster, 0)?;
            }
            seen.push(write_lost(&cluster, &[0])?);
        }
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn restart_of_a_restored_member_does_not_jump_again() -> anyhow::Result<()> {
    let (mut cluster, _, file) = start_and_save()?;
    restore_and_start(&mut cluster, "kvorumctl", &file, &[], "")?;
    let mut before = write_v2(cluster.member(0), "before")?;
    // After the kill, the first entry is applied again. After the stop, the database has its result.
    for is_killed in [true, false] {
        let member = cluster.member_mut(0);
        if is_killed { member.kill() } else { member.terminate().map(drop) }?;
        member.start()?;
        let now = write_v2(member, "after")?;
        assert_eq!((now.revision, now.v2_index), (before.revision, before.v2_index + 1));
        before = now;
    }
    cluster.mark_passed()
}

#[test]
fn leases_of_the_backup_are_not_renewed_and_their_keys_go() -> anyhow::Result<()> {
    const LONG_TTL: i64 = 3600;
    let (mut cluster, ..) = start_and_save()?;
    let client = cluster.member(0).client()?;
    let long = client.grant_lease(LONG_TTL)?;
    client.put_with_lease("long", long)?;
    let short = client.grant_lease(5)?;
    client.put_with_lease("short", short)?;
    let file = save_snapshot(&cluster, 0)?;
    ensure!(client.get("short")?.is_some(), "the lease has ended before the snapshot");
    restore_and_start(&mut cluster, "kvorumctl", &file, &[], "leases cannot be renewed")?;

    let (member, client) = (cluster.member(0), cluster.member(0).client()?);
    let new = client.grant_lease(LONG_TTL)?;
    assert_eq!((renew(member, long)?, renew(member, new)?), (0, LONG_TTL));
    let is_gone = || {
        assert_eq!(renew(member, short).ok()?, 0);
        client.get("short").ok()?.is_none().then_some(())
    };
    until(TIMEOUT, is_gone).context("the key stays")?;
    ensure!(client.get("long")?.is_some(), "a lock is free while its holder may still rely on it");
    ensure!(member.peer_status()?["recovery"].is_null(), "the member announces a recovery");

    restore_and_start(&mut cluster, "kvorum", &file, &["--keep-leases"], "jump ahead")?;
    assert_eq!(renew(cluster.member(0), long)?, LONG_TTL);
    cluster.mark_passed()
}

#[test]
fn planned_move_keeps_revisions_history_and_leases() -> anyhow::Result<()> {
    let (mut cluster, saved, _) = start_and_save()?;
    let lease = cluster.member(0).client()?.grant_lease(3600)?;
    let file = save_snapshot(&cluster, 0)?;
    for program in PROGRAMS {
        restore_and_start(&mut cluster, program, &file, &KEEP_HISTORY, "are those of the backup")?;
        let member = cluster.member(0);
        let now = write_v2(member, "moved")?;
        assert_eq!((now.revision, now.v2_index), (saved.revision, saved.v2_index + 1));
        assert_eq!(now.term / MILLION, 1);
        assert_eq!(cluster.etcdctl(&[0], &["get", "key", "--rev=1"])?, "");
        let path = format!("/node?wait=true&waitIndex={}", saved.v2_index);
        let event = V2Client::new(&[member.address()], TIMEOUT).request("GET", &path, &[])?;
        assert_eq!(event.node("value"), "first");
        assert_eq!(renew(member, lease)?, 3600);
    }
    cluster.mark_passed()
}

#[test]
fn positive_bump_is_a_minimum() -> anyhow::Result<()> {
    let (mut cluster, saved, file) = start_and_save()?;
    let since = revision_clock::now();
    restore_and_start(&mut cluster, "etcdutl", &file, &["--bump-revision=1000", "--mark-compacted"], "")?;
    let small = expect_jump(cluster.member(0), since, &[saved])?;
    restore_and_start(&mut cluster, "kvorum", &file, &[&format!("--bump-revision={LARGE_BUMP}")], "")?;
    let large = expect_new_history(cluster.member(0), &[saved, small])?;
    assert_eq!(
        (large.revision, large.v2_index),
        (saved.revision + LARGE_BUMP, saved.v2_index + LARGE_BUMP + 1)
    );
    cluster.mark_passed()
}

#[test]
fn restore_without_the_clock_jumps_exactly_under_every_name_and_reaches_the_level() -> anyhow::Result<()> {
    let (mut cluster, saved, file) = start_and_save()?;
    let lost = write_lost(&cluster, &[0])?;
    for program in PROGRAMS {
        let mut command = restore_command(cluster.member(0), program, &file)?;
        let output = command.arg(NO_CLOCK).output()?;
        ensure!(
            !output.status.success() && String::from_utf8(output.stderr)?.contains("needs --bump-revision")
        );
        let flags = [NO_CLOCK, "--bump-revision=1000"];
        restore_and_start(&mut cluster, program, &file, &flags, "A repeated restore needs a larger")?;
        let member = cluster.member(0);
        let now = expect_new_history(member, &[saved, lost])?;
        assert_eq!((now.revision, now.v2_index), (saved.revision + 1000, saved.v2_index + 1001));
        assert_eq!(now.term / MILLION, 1);
        assert_eq!(level(member)?, u64::from(types::PREVIOUS_LEVEL));
    }
    cluster.mark_passed()
}

#[test]
fn repeated_restore_without_the_clock_needs_a_larger_bump() -> anyhow::Result<()> {
    let (mut cluster, saved, file) = start_and_save()?;
    restore_and_start(&mut cluster, "kvorum", &file, &[NO_CLOCK, "--bump-revision=1000"], "")?;
    write_lost(&cluster, &[0])?;
    cluster.kill_members(&[0])?;
    for (bump, code, text) in [(1000, 1, "with --bump-revision=1000000 on"), (2000, 0, "by exactly 2000")] {
        let mut command = restore_command(cluster.member(0), "kvorum", &file)?;
        expect(command.args([NO_CLOCK, &format!("--bump-revision={bump}")]), code, text)?;
    }
    cluster.restart(0)?;
    assert_eq!(write_v2(cluster.member(0), "again")?.revision, saved.revision + 2000);
    cluster.mark_passed()
}

#[test]
fn members_restored_without_the_clock_at_different_times_agree() -> anyhow::Result<()> {
    let mut cluster = start(&config(3, &[])?)?;
    let saved = write_v2(cluster.member(0), "first")?;
    let file = save_snapshot(&cluster, 0)?;
    lose_volumes(&mut cluster, &ALL)?;
    // Neither the level of the restore nor the history's id waits for the third member.
    for numbers in [&[0, 1][..], &[2]] {
        for number in numbers {
            let mut command = restore_command(cluster.member(*number), "kvorum", &file)?;
            expect(command.args([NO_CLOCK, "--bump-revision=1000"]), 0, "by exactly 1000")?;
        }
        cluster.start_members(numbers)?;
        let now = write_v2(cluster.member(numbers[0]), "restored")?;
        assert_eq!((now.revision, now.term / MILLION), (saved.revision + 1000, 1));
        assert_eq!(level(cluster.member(numbers[0]))?, u64::from(types::PREVIOUS_LEVEL));
        cluster.member(numbers[0]).wait_history_id()?;
    }
    cluster.wait_equal_hashes(&ALL)?;
    cluster.mark_passed()
}

#[test]
fn only_a_jump_of_v2_keys_by_the_clock_names_the_flag_for_small_numbers() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(1, &[])?)?;
    let without_v2 = cluster.dir().join("v3.db");
    fs::rename(save_snapshot(&cluster, 0)?, &without_v2)?;
    write_v2(cluster.member(0), "first")?;
    let with_v2 = save_snapshot(&cluster, 0)?;
    cluster.kill_members(&[0])?;
    for program in PROGRAMS {
        for (file, flags, lines) in
            [(&with_v2, &[][..], 1), (&with_v2, &KEEP_HISTORY, 0), (&without_v2, &[], 0)]
        {
            cluster.member(0).wipe()?;
            let output = restore_command(cluster.member(0), program, file)?.args(flags).output()?;
            let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
            ensure!(output.status.success() && printed.matches(NO_CLOCK).count() == lines, "{printed}");
        }
    }
    cluster.mark_passed()
}

#[test]
fn restore_prints_the_command_that_lets_anonymous_v2_clients_in_again() -> anyhow::Result<()> {
    const KEY: &str = "/coreos.com/network/config";
    for bridge in ["", "/bridged/"] {
        let mut cluster = Cluster::new_unstarted(&config(1, &["--bcrypt-cost=4"])?)?;
        let variable = ("ETCD_V2_BRIDGE_PREFIX".to_owned(), bridge.to_owned());
        cluster.member_mut(0).setup.environment.push(variable);
        cluster.start_all()?;
        let address = cluster.member(0).address();
        let v2 = || V2Client::new(&[address], TIMEOUT);
        v2().request_with_retry("PUT", KEY, &[("value", "network")])?;
        let file = cluster.dir().join("users.db");
        let ctl = |cluster: &Cluster, line: &str| {
            let url = cluster.member(0).setup.client_url();
            kvorumctl(&["--endpoints", &url].into_iter().chain(line.split(' ')).collect::<Vec<_>>())
        };
        let save = format!("--user root:secret snapshot save {}", file.display());
        for line in ["user add root:secret", "user grant-role root root", "auth enable", &save] {
            ctl(&cluster, line)?;
        }
        let mut advice = String::new();
        cluster.kill_members(&[0])?;
        for program in PROGRAMS {
            cluster.member(0).wipe()?;
            advice =
                expect(&mut restore_command(cluster.member(0), program, &file)?, 0, "will be locked out")?;
            ensure!(advice.contains(bridge), "{advice}");
        }
        cluster.restart(0)?;
        assert_eq!(v2().request("GET", KEY, &[])?.error_code(), 110);
        let (_, command) = advice.split_once("kvorumctl ").context("no command")?;
        ctl(&cluster, &command.replace("--user root", "--user root:secret"))?;
        assert_eq!(v2().request("GET", KEY, &[])?.node("value"), "network");
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn restore_at_a_held_level_jumps_offline_says_so_and_keeps_the_level() -> anyhow::Result<()> {
    let (mut cluster, saved, file) = start_and_save()?;
    let lost = write_lost(&cluster, &[0])?;
    cluster.member_mut(0).setup.environment.push(("ETCD_MAX_LEVEL".to_owned(), "7".to_owned()));
    for program in ["kvorum", "kvorumctl"] {
        restore_and_start(&mut cluster, program, &file, &[], "The level is held")?;
        let member = cluster.member(0);
        let now = expect_new_history(member, &[saved, lost])?;
        assert_eq!((now.revision, now.v2_index), (saved.revision + BILLION, saved.v2_index + BILLION + 1));
        member.wait_history_id()?;
        assert_eq!(level(member)?, 7);
        let format = || fs::read_to_string(member.data_dir().join("member/format")).ok();
        until(TIMEOUT, || format().filter(|format| format == "kvorum 7\n")).context("the format is not 7")?;
    }
    cluster.mark_passed()
}

#[test]
fn clock_before_the_backup_or_past_the_limit_is_refused_needs_cc() -> anyhow::Result<()> {
    const BEHIND: (&str, &str) = ("-3600", "before the time of the data");
    const PAST_THE_LIMIT: (&str, &str) = ("1000000000", "outside of the years");
    let (mut cluster, _, file) = start_and_save()?;
    let library = LagInjector::compile_library(cluster.dir())?;
    lose_volumes(&mut cluster, &[0])?;
    let member = cluster.member_mut(0);
    let set_clock = |member: &mut Member, ahead: &str| {
        member.setup.environment = vec![("TESTS_CLOCK_AHEAD_S".to_owned(), ahead.to_owned())];
        library.set_ld_preload(&mut member.setup);
    };
    for (ahead, cause) in [BEHIND, PAST_THE_LIMIT] {
        set_clock(member, ahead);
        for program in ["kvorum", "kvorumctl"] {
            let advice = expect(&mut restore_command(member, program, &file)?, 1, cause)?;
            ensure!(advice.contains(HELD) && !member.data_dir().join("member").exists(), "{advice}");
            expect(restore_command(member, program, &file)?.arg(HELD), 0, "without the clock")?;
            member.wipe()?;
        }

        // The clock goes wrong between the restore and the start.
        set_clock(member, "0");
        expect(&mut restore_command(member, "kvorumctl", &file)?, 0, "")?;
        set_clock(member, ahead);
        member.spawn()?;
        expect_exit(member, &[cause, "set the clock"])?;
        set_clock(member, "0");
        let since = revision_clock::now();
        member.start()?;
        expect_jump(member, since, &[])?;
        member.kill()?;
        member.wipe()?;
    }
    cluster.mark_passed()
}

#[test]
fn majority_serves_while_a_machine_is_away_and_that_joins_in_the_same_term() -> anyhow::Result<()> {
    let mut cluster = start(&config(3, &[])?.with_timing(100, 2500))?;
    let file = save_snapshot(&cluster, 0)?;
    let (lost, since) = (write_lost(&cluster, &ALL)?, revision_clock::now());
    lose_volumes(&mut cluster, &ALL)?;
    (0..2).try_for_each(|number| restore_snapshot(&cluster, number, &file, "restored"))?;
    cluster.start_members(&[0, 1])?;
    expect_value(&cluster, &[0, 1], "first")?;
    let early = expect_jump(cluster.member(0), since, &[lost])?;
    assert_eq!(level(cluster.member(0))?, 8);

    restore_snapshot(&cluster, 2, &file, "restored")?;
    cluster.restart(2)?;
    let late = write_v2(cluster.member(2), "late")?;
    assert_eq!((late.term, late.revision, late.v2_index), (early.term, early.revision, early.v2_index + 1));
    cluster.wait_equal_hashes(&ALL)?;
    cluster.mark_passed()
}

/// The first two members serve since a restore from the returned snapshot, and the third has no data.
fn restore_two_of_three() -> anyhow::Result<(Cluster, PathBuf)> {
    let mut cluster = start(&config(3, &[])?)?;
    let file = save_snapshot(&cluster, 0)?;
    lose_volumes(&mut cluster, &ALL)?;
    (0..2).try_for_each(|number| restore_snapshot(&cluster, number, &file, "restored"))?;
    cluster.start_members(&[0, 1])?;
    Ok((cluster, file))
}

/// The first member has served in a restore that never had the third one. The two meet after the next restore.
fn check_member_of_an_earlier_restore_stays_out(is_frozen: bool) -> anyhow::Result<()> {
    let (mut cluster, file) = restore_two_of_three()?;
    make_leader(&mut cluster, 0)?;
    let (earlier, since) = (write_lost(&cluster, &[0, 1])?, revision_clock::now());
    if is_frozen { cluster.member(0).pause() } else { cluster.kill_members(&[0]) }?;
    lose_volumes(&mut cluster, &[1])?;

    (1..3).try_for_each(|number| restore_snapshot(&cluster, number, &file, "restored"))?;
    cluster.spawn_member(2)?;
    wait_raft_started(cluster.member(2))?;
    if is_frozen { cluster.member(0).resume() } else { cluster.spawn_member(0) }?;
    expect_log(cluster.member(2), &["has served since a restore"])?;
    cluster.member(0).wait_no_leader()?;
    assert_eq!(cluster.member(2).peer_status()?["handshake"]["lastEntry"][1], RESTORED_INDEX);

    cluster.spawn_member(1)?;
    expect_value(&cluster, &[1, 2], "first")?;
    expect_jump(cluster.member(2), since, &[earlier])?;
    ensure!(!cluster.member(0).is_healthy(), "the member of the earlier restore serves");
    cluster.mark_passed()
}

#[test]
fn member_of_an_earlier_restore_neither_joins_nor_leads() -> anyhow::Result<()> {
    check_member_of_an_earlier_restore_stays_out(false)
}

#[test]
fn frozen_leader_of_an_earlier_restore_neither_joins_nor_leads() -> anyhow::Result<()> {
    check_member_of_an_earlier_restore_stays_out(true)
}

#[test]
fn restored_cluster_without_a_quorum_is_recovered_while_its_late_member_waits() -> anyhow::Result<()> {
    let (mut cluster, file) = restore_two_of_three()?;
    write(&cluster, &[0, 1], "second")?;
    let (seen, since) = (write_v2(cluster.member(0), "second")?, revision_clock::now());
    lose_volumes(&mut cluster, &[1])?;
    cluster.member(0).wait_no_leader()?;
    restore_snapshot(&cluster, 2, &file, "restored")?;
    cluster.spawn_member(2)?;
    expect_log(cluster.member(2), &["has served since a restore"])?;
    crate::recovery::recover(cluster.member(0), &["--lost=m2"])?;
    expect_value(&cluster, &[0], "second")?;
    expect_jump(cluster.member(0), since, &[seen])?;
    cluster.mark_passed()
}

#[test]
fn copy_of_a_data_directory_keeps_its_held_level() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(1, &[HELD])?)?;
    cluster.member(0).wait_history_id()?;
    let member = cluster.member_mut(0);
    member.terminate()?;
    let mut command = kvorumctl_command()?;
    command.args(["backup", "--data-dir=data", "--backup-dir=copy"]).current_dir(member.dir());
    expect(&mut command, 0, "The level is held")?;
    let format = fs::read_to_string(member.dir().join("copy/member/format"))?;
    let format: u32 = format.trim().trim_start_matches("kvorum ").parse()?;
    ensure!(format < types::REVISION_CLOCK_LEVEL, "the last release cannot open format {format}");
    cluster.mark_passed()
}
