//! A mirror with a position never destroys its copy: not after a failover, and not when the source has another history.
//! `default_position` has the same for a mirror without `--position`.

mod compaction;
mod default_position;

use std::fs;
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::kvorumctl_path;
use ::tests::metrics::wait_metric;
use ::tests::{Client, Cluster, EtcdRelease, ServerBinary, free_port, until};
use anyhow::{Context as _, ensure};
use proto::mvccpb::KeyValue;

use crate::scrape::check_content_codings;
use crate::support::KillOnDrop;

const TIMEOUT: Duration = Duration::from_mins(1);

/// Two clusters of one member, and the mirror between them.
struct Sites {
    primary: Cluster,
    standby: Cluster,
    mirror: Option<KillOnDrop>,
}

fn pairs(client: &Client) -> anyhow::Result<Vec<(bytes::Bytes, bytes::Bytes)>> {
    Ok(client.get_prefix("app/")?.kvs.into_iter().map(|KeyValue { key, value, .. }| (key, value)).collect())
}

impl Sites {
    /// With five keys that are mirrored.
    fn start(primary: &ServerBinary) -> anyhow::Result<Self> {
        let start = |program| Cluster::start(&ClusterConfig::new(program, 1));
        let mut sites =
            Self { primary: start(primary)?, standby: start(&ServerBinary::kvorum()?)?, mirror: None };
        if !::tests::cluster::is_etcd(primary) {
            sites.primary.member(0).wait_history_id()?;
        }
        (0..5).try_for_each(|number| sites.source()?.put(&format!("app/{number}"), "first").map(drop))?;
        sites.start_mirror(&[])?;
        sites.wait_equal()?;
        Ok(sites)
    }

    fn source(&self) -> anyhow::Result<Client> {
        self.primary.member(0).client()
    }

    fn target(&self) -> anyhow::Result<Client> {
        self.standby.member(0).client()
    }

    fn log(&self) -> String {
        fs::read_to_string(self.standby.dir().join("mirror.log")).unwrap_or_default()
    }

    fn start_mirror(&mut self, flags: &[&str]) -> anyhow::Result<()> {
        self.spawn_mirror(&[&["--position=mirror/app"], flags].concat())
    }

    fn spawn_mirror(&mut self, flags: &[&str]) -> anyhow::Result<()> {
        self.mirror = None;
        let mut command = Command::new(kvorumctl_path()?);
        command.env_clear().args([
            "--command-timeout=30s",
            "--endpoints",
            &self.primary.member(0).setup.client_url(),
        ]);
        command.args(["make-mirror", "--prefix=app/", "--progress-every=1s"]).args(flags);
        command.arg(self.standby.member(0).setup.client_url()).stdout(Stdio::null());
        self.mirror = Some(KillOnDrop(
            command.stderr(fs::File::create(self.standby.dir().join("mirror.log"))?).spawn()?,
        ));
        Ok(())
    }

    fn wait_equal(&self) -> anyhow::Result<()> {
        let (source, target) = (self.source()?, self.target()?);
        let is_equal = || {
            let is_complete = target.get("mirror/app").ok()??.contains("\"revision\"");
            (is_complete && pairs(&source).ok()? == pairs(&target).ok()?).then_some(())
        };
        until(TIMEOUT, is_equal).with_context(|| format!("the standby differs: {}", self.log()))
    }

    fn compact_source(&self) -> anyhow::Result<()> {
        self.source()?.put("elsewhere", "1")?;
        self.source()?.compact(self.source()?.put("elsewhere", "2")?)
    }

    /// After `act`, the mirror must stop for this reason without a write, also when it is started again.
    fn expect_stop(
        &mut self,
        reason: &str,
        act: impl FnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let before = pairs(&self.target()?)?;
        act(self)?;
        for is_restart in [false, true] {
            if is_restart {
                self.start_mirror(&[])?;
            }
            let mirror = self.mirror.as_mut().context("it was started")?;
            let status = until(TIMEOUT, || mirror.0.try_wait().ok()?);
            let log = self.log();
            ensure!(status.is_some_and(|status| status.code() == Some(1)), "{status:?}: {log}");
            ensure!(log.contains(reason) && log.contains("--overwrite"), "not {reason:?}: {log}");
            ensure!(pairs(&self.target()?)? == before, "the standby has changed: {log}");
        }
        self.start_mirror(&["--overwrite"])?;
        self.wait_equal()
    }

    fn empty_primary(&mut self) -> anyhow::Result<()> {
        self.primary.member_mut(0).kill()?;
        self.primary.member(0).wipe()?;
        self.primary.restart(0)
    }

    /// The primary is replaced while the mirror is down, and gets beyond the mirrored revision.
    fn replace_primary(&mut self, is_compacted: bool) -> anyhow::Result<()> {
        let revision = self.source()?.put("elsewhere", "0")?;
        self.mirror = None;
        self.empty_primary()?;
        (0..revision).try_for_each(|_| self.source()?.put("app/heartbeat", "new").map(drop))?;
        if is_compacted {
            self.compact_source()?;
        }
        self.start_mirror(&[])
    }

    fn mark_passed(self) -> anyhow::Result<()> {
        drop(self.mirror);
        self.primary.mark_passed()?;
        self.standby.mark_passed()
    }
}

#[test]
fn mirror_compresses_its_metrics() -> anyhow::Result<()> {
    let mut sites = Sites::start(&ServerBinary::kvorum()?)?;
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()?));
    sites.start_mirror(&[&format!("--metrics-listen={address}")])?;
    until(TIMEOUT, || sites.log().contains("metrics: http://").then_some(())).with_context(|| sites.log())?;
    check_content_codings(address, "/metrics", "kvorumctl_mirror_keys_written_total")?;
    sites.mark_passed()
}

#[test]
fn mirror_stops_before_it_undoes_a_write_to_the_standby() -> anyhow::Result<()> {
    type Write = fn(&Client) -> anyhow::Result<i64>;
    let mut sites = Sites::start(&ServerBinary::kvorum()?)?;
    let writes: [(&str, Write, Write); 4] = [
        ("app/0", |standby| standby.put("app/0", "mine"), |primary| primary.put("app/0", "second")),
        ("app/1", |standby| standby.put("app/1", "mine"), |primary| primary.delete("app/1")),
        ("app/2", |standby| standby.delete("app/2"), |primary| primary.put("app/2", "second")),
        ("app/new", |standby| standby.put("app/new", "mine"), |primary| primary.put("app/new", "first")),
    ];
    for (key, at_standby, at_primary) in writes {
        at_standby(&sites.target()?)?;
        // Other keys are still mirrored, and that does not make this one the mirror's own.
        sites.source()?.put("app/4", key)?;
        let target = sites.target()?;
        until(TIMEOUT, || target.get("app/4").ok()?.filter(|value| value == key))
            .with_context(|| sites.log())?;
        sites.expect_stop(&format!("changed \"{key}\""), |sites| at_primary(&sites.source()?).map(drop))?;
    }
    sites.mark_passed()
}

#[test]
fn new_copy_after_a_compaction_deletes_only_the_mirrors_own_keys() -> anyhow::Result<()> {
    let mut sites = Sites::start(&ServerBinary::kvorum()?)?;
    sites.mirror = None;
    sites.source()?.delete("app/0")?;
    sites.compact_source()?;
    sites.start_mirror(&[])?;
    sites.wait_equal()?;

    sites.target()?.put("app/after-failover", "mine")?;
    sites.source()?.put("app/4", "second")?;
    let target = sites.target()?;
    until(TIMEOUT, || target.get("app/4").ok()?.filter(|value| value == "second"))
        .with_context(|| sites.log())?;
    sites.expect_stop("another client has changed", |sites| {
        sites.compact_source()?;
        sites.primary.member_mut(0).kill()?;
        sites.primary.restart(0)
    })?;
    sites.mark_passed()
}

#[test]
fn mirror_stops_at_a_source_with_another_history() -> anyhow::Result<()> {
    let mut sites = Sites::start(&ServerBinary::kvorum()?)?;
    sites.expect_stop("another history", |sites| {
        sites.primary.member_mut(0).kill()?;
        until(TIMEOUT, || sites.log().contains("the source has not answered").then_some(()))
            .context("it hides the lag")?;
        sites.primary.member(0).wipe()?;
        sites.primary.restart(0)?;
        sites.primary.member(0).wait_history_id()
    })?;
    sites.source()?.put("app/only-copy", "1")?;
    sites.wait_equal()?;
    sites.expect_stop("history", |sites| sites.replace_primary(true))?;
    sites.mark_passed()
}

#[test]
fn mirror_stays_stopped_at_a_source_that_was_set_back_to_an_older_directory() -> anyhow::Result<()> {
    let mut sites = Sites::start(&ServerBinary::kvorum()?)?;
    let older = sites.primary.dir().join("older");
    sites.primary.member_mut(0).terminate()?;
    ensure!(
        Command::new("cp").arg("-a").args([&sites.primary.member(0).data_dir(), &older]).status()?.success()
    );
    sites.primary.restart(0)?;
    sites.source()?.put("app/only-copy", "1")?;
    sites.wait_equal()?;
    sites.expect_stop("history", |sites| {
        sites.mirror = None;
        sites.primary.member_mut(0).kill()?;
        sites.primary.member(0).replace_data(&older)?;
        sites.primary.restart(0)?;
        sites.source()?.put("app/same-revision", "1")?;
        sites.start_mirror(&[])?;
        let has_noticed = until(TIMEOUT, || sites.log().contains("another history").then_some(()));
        has_noticed.with_context(|| sites.log())?;
        sites.compact_source()
    })?;
    sites.mark_passed()
}

#[test]
fn position_of_an_earlier_release_is_continued() -> anyhow::Result<()> {
    let mut sites = Sites::start(&ServerBinary::kvorum()?)?;
    sites.mirror = None;
    let mut position: serde_json::Value =
        serde_json::from_str(&sites.target()?.get("mirror/app")?.context("a position")?)?;
    let fields = position.as_object_mut().context("an object")?;
    ensure!(fields.remove("history").and(fields.remove("digest")).is_some(), "{position}");
    sites.target()?.put("mirror/app", &position.to_string())?;
    sites.source()?.delete("app/0")?;
    sites.start_mirror(&[])?;
    sites.wait_equal()?;
    ensure!(!sites.log().contains("copying everything"), "{}", sites.log());
    sites.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn mirror_deletes_nothing_for_an_etcd_that_may_have_another_history() -> anyhow::Result<()> {
    let mut sites = Sites::start(&ServerBinary::etcd_release(EtcdRelease::V3_4)?)?;
    sites.mirror = None;
    sites.source()?.put("app/0", "second")?;
    sites.compact_source()?;
    sites.start_mirror(&[])?;
    sites.wait_equal()?;
    sites.expect_stop("are not those that were mirrored", |sites| sites.replace_primary(false))?;
    sites.source()?.put("app/only-copy", "1")?;
    sites.wait_equal()?;
    sites.expect_stop("a new copy would delete keys", |sites| sites.replace_primary(true))?;
    sites.mark_passed()
}

#[test]
fn value_at_the_request_limit_is_followed_and_copied() -> anyhow::Result<()> {
    let mut sites = Sites::start(&ServerBinary::kvorum()?)?;
    let source = Client::with_timeout(sites.primary.member(0).address(), TIMEOUT)?;
    let large = |letter: &str| letter.repeat(1536 * 1024 - 40);
    for value in [large("a"), large("b"), "small".to_owned()] {
        source.put("app/large", &value)?;
    }
    sites.wait_equal()?;
    sites.mirror = None;
    source.put("app/large", &large("c"))?;
    sites.start_mirror(&["--overwrite"])?;
    sites.wait_equal()?;
    sites.mirror = None;
    sites.primary.mark_passed()?;
    sites.standby.mark_passed()
}

#[test]
fn mirror_of_a_quiet_prefix_continues_after_a_compaction_and_a_restart() -> anyhow::Result<()> {
    let mut sites = Sites::start(&ServerBinary::kvorum()?)?;
    for flags in [&["--position=mirror/app"][..], &["--no-position"]] {
        let metrics = std::net::SocketAddr::from(([127, 0, 0, 1], ::tests::free_port()?));
        sites.spawn_mirror(&[flags, &[&format!("--metrics-listen={metrics}")]].concat())?;
        // The second change can only have come through the watch.
        for value in ["copied", "followed"] {
            sites.source()?.put("app/0", value)?;
            sites.wait_equal()?;
        }
        sites.compact_source()?;
        let revision = sites.source()?.put("elsewhere", "3")? as f64;
        wait_metric(metrics, "kvorumctl_mirror_revision", "", revision..).context("the mirror lags")?;
        sites.primary.member_mut(0).kill()?;
        sites.primary.restart(0)?;
        sites.source()?.put("app/0", "restarted")?;
        sites.wait_equal()?;
        ensure!(!sites.log().contains("compacted"), "{}", sites.log());
    }
    sites.primary.mark_passed().and(sites.standby.mark_passed())
}
