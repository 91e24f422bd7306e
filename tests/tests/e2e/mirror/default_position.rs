//! A mirror without `--position`: it continues after a restart, and stops where a copy could lose keys at the destination.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::process::Stdio;

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::{create_users, kvorumctl, kvorumctl_command};
use ::tests::operator_actions::{restore_snapshot, save_snapshot};
use ::tests::{Client, Cluster, ServerBinary, until};
use anyhow::{Context as _, ensure};
use tempfile::NamedTempFile;

use super::TIMEOUT;
use crate::support::KillOnDrop;

const POSITIONS: &str = "__kvorumctl/mirror/";

/// A cluster of one member.
pub(super) struct Site {
    pub(super) cluster: Cluster,
    pub(super) client: Client,
    /// Where kvorumctl connects, if not to the member.
    pub(super) relay_url: Option<String>,
}

impl Site {
    /// `pairs` has words of the form `KEY=VALUE`.
    pub(super) fn start(pairs: &str) -> anyhow::Result<Self> {
        let cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
        cluster.member(0).wait_history_id()?;
        let site = Self { client: cluster.member(0).client()?, cluster, relay_url: None };
        site.put(pairs)?;
        Ok(site)
    }

    pub(super) fn url(&self) -> String {
        self.relay_url.clone().unwrap_or_else(|| self.cluster.member(0).setup.client_url())
    }

    pub(super) fn put(&self, pairs: &str) -> anyhow::Result<()> {
        let mut pairs = pairs.split(' ').filter_map(|pair| pair.split_once('='));
        pairs.try_for_each(|(key, value)| self.client.put(key, value).map(drop))
    }

    /// All keys but the positions, in the form that `put` takes.
    fn pairs(&self) -> anyhow::Result<String> {
        let listed = kvorumctl(&["--endpoints", &self.url(), "get", "a", "--from-key"])?;
        let lines: Vec<_> = listed.lines().collect();
        Ok(lines.chunks(2).map(|pair| pair.join("=")).collect::<Vec<_>>().join(" "))
    }

    fn position_count(&self) -> anyhow::Result<usize> {
        Ok(self.client.get_prefix(POSITIONS)?.kvs.len())
    }

    fn revision(&self) -> anyhow::Result<i64> {
        Ok(self.client.get_prefix(POSITIONS)?.header.context("a reply has no header")?.revision)
    }

    fn compact(&self) -> anyhow::Result<()> {
        compact(&self.client)
    }

    pub(super) fn mirror_to<'a>(&self, target: &'a Self, flags: &str) -> anyhow::Result<Mirror<'a>> {
        self.mirror_as("kvorumctl", target, flags)
    }

    pub(super) fn mirror_as<'a>(
        &self,
        name: &str,
        target: &'a Self,
        flags: &str,
    ) -> anyhow::Result<Mirror<'a>> {
        let (log, mut command) = (NamedTempFile::new()?, kvorumctl_command()?);
        command.arg0(name).args([
            "--command-timeout=30s",
            "--endpoints",
            &self.url(),
            "make-mirror",
            &target.url(),
        ]);
        command.args(flags.split_whitespace()).stdout(Stdio::null()).stderr(log.reopen()?);
        Ok(Mirror { process: KillOnDrop(command.spawn()?), log, target })
    }

    /// The mirror must stop with all these words, and without a write.
    fn expect_refusal(&self, name: &str, target: &Self, flags: &str, words: &[&str]) -> anyhow::Result<()> {
        let before = target.revision()?;
        self.mirror_as(name, target, flags)?.expect_stop(words)?;
        ensure!(target.revision()? == before, "the mirror has written something: {}", target.pairs()?);
        Ok(())
    }
}

/// Compacts every revision that has been current so far.
pub(super) fn compact(client: &Client) -> anyhow::Result<()> {
    client.put("Elsewhere", "1")?;
    client.compact(client.delete("Elsewhere")?)
}

/// A running `make-mirror`.
pub(super) struct Mirror<'a> {
    process: KillOnDrop,
    log: NamedTempFile,
    target: &'a Site,
}

impl Mirror<'_> {
    pub(super) fn log(&self) -> String {
        fs::read_to_string(self.log.path()).unwrap_or_default()
    }

    /// Waits until the destination has exactly these keys, and no mirror is in the middle of a copy.
    pub(super) fn wait_pairs(&self, expected: &str) -> anyhow::Result<()> {
        let has_them = || {
            let is_equal = self.target.pairs().ok()? == expected;
            let positions = self.target.client.get_prefix(POSITIONS).ok()?.kvs;
            let is_copying =
                positions.iter().any(|pair| String::from_utf8_lossy(&pair.value).contains("copying"));
            (is_equal && !is_copying).then_some(())
        };
        until(TIMEOUT, has_them)
            .with_context(|| format!("{:?}, not {expected}: {}", self.target.pairs(), self.log()))
    }

    pub(super) fn wait_exit(&mut self) -> anyhow::Result<Option<i32>> {
        let status = until(TIMEOUT, || self.process.0.try_wait().ok()?);
        Ok(status.with_context(|| format!("the mirror does not stop: {}", self.log()))?.code())
    }

    pub(super) fn expect_stop(mut self, words: &[&str]) -> anyhow::Result<()> {
        let (code, log) = (self.wait_exit()?, self.log());
        ensure!(
            code == Some(1) && words.iter().all(|word| log.contains(word)),
            "{code:?}, not {words:?}: {log}"
        );
        Ok(())
    }
}

pub(super) fn mark_passed<const COUNT: usize>(sites: [Site; COUNT]) -> anyhow::Result<()> {
    sites.into_iter().try_for_each(|site| site.cluster.mark_passed())
}

#[test]
fn restart_deletes_what_the_source_has_deleted_and_keeps_newer_values() -> anyhow::Result<()> {
    let (source, target) = (Site::start("app/a=1 app/b=1 app/c=1")?, Site::start("other=1")?);
    let flags = "--prefix=app/";
    source.mirror_to(&target, flags)?.wait_pairs("app/a=1 app/b=1 app/c=1 other=1")?;
    source.client.delete("app/a")?;
    source.mirror_to(&target, flags)?.wait_pairs("app/b=1 app/c=1 other=1")?;
    source.client.delete("app/b")?;
    source.compact()?;
    source.mirror_to(&target, flags)?.wait_pairs("app/c=1 other=1")?;

    target.put("app/c=newer")?;
    source.put("app/d=1")?;
    source.mirror_to(&target, flags)?.wait_pairs("app/c=newer app/d=1 other=1")?;
    source.put("app/c=2")?;
    source.expect_refusal("kvorumctl", &target, flags, &["changed \"app/c\"", "--overwrite"])?;
    source.mirror_to(&target, "--prefix=app/ --overwrite")?.wait_pairs("app/c=2 app/d=1 other=1")?;
    target.client.delete("app/d")?;
    source.expect_refusal(
        "kvorumctl",
        &target,
        flags,
        &["lacks mirrored keys, such as \"app/d\"", "--overwrite"],
    )?;
    mark_passed([source, target])
}

#[test]
fn first_copy_only_adds_keys_unless_a_flag_allows_more() -> anyhow::Result<()> {
    let source = Site::start("a/1=x a/2=x b/1=x b/2=x c/1=x c/2=x d/1=")?;
    let target = Site::start("a/1=x b/1=y c/1=x c/3=y")?;
    target.client.put_with_lease("d/1", target.client.grant_lease(600)?)?;
    for (flags, words) in [
        ("--prefix=b/", &["\"b/1\"", "another value", "--overwrite"][..]),
        ("--prefix=b/ --keep-other-keys", &["\"b/1\"", "--overwrite"]),
        ("--prefix=c/", &["\"c/3\"", "--overwrite", "--keep-other-keys", "nothing was written"]),
        ("--prefix=d/", &["\"d/1\"", "lease"]),
        ("--prefix=a/ --no-dest-prefix", &["the whole destination", "--keep-other-keys"]),
    ] {
        source.expect_refusal("kvorumctl", &target, flags, words)?;
    }
    target.client.delete("d/1")?;
    source.mirror_to(&target, "--prefix=a/")?.wait_pairs("a/1=x a/2=x b/1=y c/1=x c/3=y")?;
    source.mirror_to(&target, "--prefix=c/ --overwrite")?.wait_pairs("a/1=x a/2=x b/1=y c/1=x c/2=x")?;
    mark_passed([source, target])
}

#[test]
fn interrupted_first_copy_deletes_only_its_own_keys() -> anyhow::Result<()> {
    let (source, target) = (Site::start("a=1 b=1")?, Site::start("")?);
    source.mirror_to(&target, "")?.wait_pairs("a=1 b=1")?;
    // This is the position after the last keys of a first copy, and before the write that completes it.
    let saved = target.client.get_prefix(POSITIONS)?.kvs.pop().context("there is no position")?;
    let key = String::from_utf8_lossy(&saved.key);
    target.client.put(&key, &String::from_utf8_lossy(&saved.value).replace("\"revision\"", "\"copying\""))?;
    source.client.delete("a")?;
    source.put("b=2 c=1")?;
    target.put("mine=1")?;
    source.expect_refusal("kvorumctl", &target, "", &["changed \"mine\"", "--overwrite"])?;
    target.client.delete("mine")?;
    source.mirror_to(&target, "")?.wait_pairs("b=2 c=1")?;
    mark_passed([source, target])
}

#[test]
fn mirrors_into_one_destination_have_their_own_positions_and_keep_other_keys() -> anyhow::Result<()> {
    let (first, second) = (Site::start("app/a=1 app/b=1")?, Site::start("app/c=1")?);
    let target = Site::start("mine=1")?;
    let flags = "--prefix=app/ --no-dest-prefix --keep-other-keys";
    first.mirror_to(&target, flags)?.wait_pairs("a=1 b=1 mine=1")?;
    second.mirror_to(&target, flags)?.wait_pairs("a=1 b=1 c=1 mine=1")?;
    second.mirror_to(&target, "--prefix=app/ --dest-prefix=x/")?.wait_pairs("a=1 b=1 c=1 mine=1 x/c=1")?;
    ensure!(target.position_count()? == 3);

    first.client.delete("app/a")?;
    first.mirror_to(&target, flags)?.wait_pairs("b=1 c=1 mine=1 x/c=1")?;
    first.put("app/b=2")?;
    first.compact()?;
    first.mirror_to(&target, flags)?.wait_pairs("b=2 c=1 mine=1 x/c=1")?;
    first.client.delete("app/b")?;
    first.compact()?;
    first.expect_refusal("kvorumctl", &target, flags, &["the source has deleted mirrored keys"])?;
    mark_passed([first, second, target])
}

#[test]
fn chain_of_mirrors_neither_copies_nor_deletes_positions() -> anyhow::Result<()> {
    let (first, middle, last) = (Site::start("a=1")?, Site::start("")?, Site::start("")?);
    {
        let _to_middle = first.mirror_to(&middle, "")?;
        let to_last = middle.mirror_to(&last, "--dest-prefix=m/")?;
        to_last.wait_pairs("m/a=1")?;
        first.put("b=1")?;
        to_last.wait_pairs("m/a=1 m/b=1")?;
    }
    middle.mirror_to(&last, "--overwrite")?.wait_pairs("a=1 b=1")?;
    ensure!((middle.position_count()?, last.position_count()?) == (1, 2));
    for (source, target) in [(&first, &middle), (&middle, &last), (&first, &last)] {
        ensure!(
            source.mirror_to(target, "--verify")?.wait_exit()? == Some(0),
            "a position counts as a difference"
        );
    }
    mark_passed([first, middle, last])
}

#[test]
fn restored_source_never_rolls_the_destination_back() -> anyhow::Result<()> {
    let (mut source, target) = (Site::start("a=1 revoked=1")?, Site::start("")?);
    let snapshot = save_snapshot(&source.cluster, 0)?;
    let restore = |site: &mut Site, token: &str| {
        site.cluster.kill_members(&[0])?;
        site.cluster.member(0).wipe()?;
        restore_snapshot(&site.cluster, 0, &snapshot, token)?;
        site.cluster.restart(0)
    };
    let mirror = source.mirror_to(&target, "")?;
    mirror.wait_pairs("a=1 revoked=1")?;
    source.client.delete("revoked")?;
    mirror.wait_pairs("a=1")?;
    // The token decides whether the cluster keeps its id.
    let token = source.cluster.member(0).setup.token.clone();
    restore(&mut source, &token)?;
    mirror.expect_stop(&["--overwrite"])?;
    source.mirror_to(&target, "")?.expect_stop(&["--overwrite"])?;
    restore(&mut source, "other")?;
    source.expect_refusal("kvorumctl", &target, "", &["mirrored from another cluster", "--overwrite"])?;
    ensure!(target.pairs()? == "a=1");
    source.mirror_to(&target, "--overwrite")?.wait_pairs("a=1 revoked=1")?;
    mark_passed([source, target])
}

#[test]
fn source_that_was_restored_with_another_id_stops_a_mirror_with_any_flags() -> anyhow::Result<()> {
    let (mut source, moved, target) = (Site::start("")?, Site::start("")?, Site::start("")?);
    let from = format!("--rev={}", source.client.put("a/job", "1")?);
    source.put("b/job=1 c/job=1")?;
    let snapshot = save_snapshot(&source.cluster, 0)?;
    let cases = [
        ("a/job", format!("--prefix=a/ {from}")),
        ("b/job", "--prefix=b/ --keep-other-keys".to_owned()),
        ("c/job", format!("--prefix=c/ --keep-other-keys {from}")),
    ];
    for (key, flags) in &cases {
        let mirror = source.mirror_to(&target, flags)?;
        mirror.wait_pairs(&format!("{key}=1"))?;
        source.client.delete(key)?;
        mirror.wait_pairs("")?;
    }
    source.cluster.kill_members(&[0])?;
    source.cluster.member(0).wipe()?;
    restore_snapshot(&source.cluster, 0, &snapshot, "other")?;
    source.cluster.restart(0)?;
    let words = ["mirrored from another cluster", "--overwrite"];
    for (_, flags) in &cases {
        source.expect_refusal("kvorumctl", &target, flags, &words)?;
    }
    // At another address, and without a raised revision, a common key shows the relation.
    moved.put("b/job=1 b/setting=1")?;
    target.put("b/setting=1")?;
    moved.expect_refusal("kvorumctl", &target, &cases[1].1, &words)?;
    source.mirror_to(&target, &format!("{} --overwrite", cases[1].1))?.wait_pairs("b/job=1 b/setting=1")?;
    mark_passed([source, moved, target])
}

#[test]
fn mirror_from_a_revision_continues_instead_of_replaying() -> anyhow::Result<()> {
    let (source, target) = (Site::start("a=0 b=0 uncopied=0")?, Site::start("b=older mine=1")?);
    let flags = &format!("--rev={}", source.client.put("a", "1")?);
    source.put("b=1")?;
    source.mirror_to(&target, flags)?.wait_pairs("a=1 b=1 mine=1")?;
    target.put("a=newer")?;
    source.client.delete("b")?;
    source.mirror_to(&target, flags)?.wait_pairs("a=newer mine=1")?;
    source.put("a=2")?;
    source.expect_refusal("kvorumctl", &target, flags, &["changed \"a\"", "--overwrite"])?;
    mark_passed([source, target])
}

#[test]
fn user_who_may_write_only_the_prefix_is_told_the_flags() -> anyhow::Result<()> {
    let (source, target) = (Site::start("key-a=1")?, Site::start("")?);
    let as_root =
        |words: &[&str]| kvorumctl(&[&["--endpoints", &target.url(), "--user=root:secret"], words].concat());
    create_users(|words| as_root(words).map(drop))?;
    as_root(&["role", "grant-permission", "reader", "readwrite", "key-", "--prefix"])?;
    let flags = "--prefix=key- --dest-user=ana:word";
    let words = ["permission denied", POSITIONS, "--position", "--no-position"];
    source.mirror_to(&target, flags)?.expect_stop(&words)?;
    as_root(&["role", "grant-permission", "reader", "read", POSITIONS, "--prefix"])?;
    source.mirror_to(&target, flags)?.expect_stop(&words)?;
    ensure!(as_root(&["get", "key-a"])?.is_empty());
    for (flag, value) in [("--no-position", "2"), ("--position=key-position", "3")] {
        source.client.put("key-a", value)?;
        let mirror = source.mirror_to(&target, &format!("{flags} {flag}"))?;
        let has_value =
            || (as_root(&["get", "key-a", "--print-value-only"]).ok()?.trim() == value).then_some(());
        until(TIMEOUT, has_value).with_context(|| mirror.log())?;
    }
    mark_passed([source, target])
}

#[test]
fn etcdctl_writes_no_position_and_stops_at_a_key_that_the_source_lacks() -> anyhow::Result<()> {
    let (source, target) = (Site::start("a=1 b=1")?, Site::start("")?);
    source.mirror_as("etcdctl", &target, "")?.wait_pairs("a=1 b=1")?;
    source.put("a=2")?;
    let before = target.revision()?;
    let restarted = source.mirror_as("etcdctl", &target, "")?;
    restarted.wait_pairs("a=2 b=1")?;
    ensure!(
        restarted.log().contains(&format!("old values are at revision {before} ")),
        "{}",
        restarted.log()
    );
    drop(restarted);
    source.client.delete("b")?;
    source.put("a=3")?;
    source.expect_refusal("etcdctl", &target, "", &["\"b\"", "--overwrite"])?;
    source.mirror_as("etcdctl", &target, "--keep-other-keys")?.wait_pairs("a=3 b=1")?;
    source.mirror_as("etcdctl", &target, "--overwrite")?.wait_pairs("a=3")?;
    let deleted = source.client.delete("a")?;
    source.expect_refusal("etcdctl", &target, "", &["\"a\"", "the source lacks"])?;
    source.mirror_as("etcdctl", &target, &format!("--rev={deleted}"))?.wait_pairs("")?;
    ensure!(target.position_count()? == 0);
    mark_passed([source, target])
}
