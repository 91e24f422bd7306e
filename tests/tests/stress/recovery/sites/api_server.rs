//! A real kube-apiserver, which has the members of both sites in `--etcd-servers`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use ::tests::cluster::sites;
use ::tests::metrics::metric_sum;
use ::tests::{Cluster, free_port};
use anyhow::{Context as _, ensure};

use super::{
    Application, Site, WEST, cut_off_standby, kill_site, recover, return_as_standby, run_two_rounds,
    switch_over,
};
use crate::kubernetes::{
    CONFIG_MAPS, KillOnDrop, create_config_map, curl, get_with_retry, wait_for_watch_event,
};
use crate::recovery::api_server::{
    check_lists, delete_config_map, start_api_server, start_watch, wait_cached,
};
use crate::recovery::{cluster_config, wait};

struct ApiServer {
    port: u16,
    /// The config maps that must exist.
    names: BTreeSet<String>,
    /// A client's watch, which is replaced only after a failover.
    watch: KillOnDrop,
    events: PathBuf,
}

impl ApiServer {
    fn names(&self) -> Vec<&str> {
        self.names.iter().map(String::as_str).collect()
    }

    fn create(&mut self, name: String) -> anyhow::Result<()> {
        create_config_map(self.port, &name)?;
        self.names.insert(name);
        Ok(())
    }

    fn check_lists_and_watch(&mut self, cluster: &Cluster, number: usize) -> anyhow::Result<()> {
        let names = self.names();
        check_lists(cluster.member(number), self.port, &names)?;
        names.iter().try_for_each(|name| wait_for_watch_event(&self.events, name))?;
        ensure!(self.watch.0.try_wait()?.is_none(), "the watch has ended");
        get_with_retry(self.port, "/readyz").map(drop)
    }

    /// How often the watch cache has listed each kind of object.
    fn list_counts(&self) -> anyhow::Result<BTreeMap<String, u64>> {
        let metrics = get_with_retry(self.port, "/metrics")?;
        let series = metrics
            .lines()
            .filter_map(|line| line.strip_prefix("apiserver_watch_cache_initializations_total"));
        let counts: BTreeMap<_, _> = series
            .filter_map(|line| line.rsplit_once(' '))
            .map(|(labels, count)| Ok((labels.to_owned(), count.parse()?)))
            .collect::<anyhow::Result<_>>()?;
        ensure!(
            counts.keys().any(|labels| labels.contains("configmaps")),
            "the lists are not counted: {counts:?}"
        );
        Ok(counts)
    }
}

impl Application for ApiServer {
    fn check_switchover(&mut self, cluster: &Cluster, to: Site, step: &str) -> anyhow::Result<()> {
        let before = self.list_counts()?;
        switch_over(cluster, to, |count| {
            let name = format!("{step}-{count}");
            let body = format!(r#"{{"metadata": {{"name": "{name}"}}}}"#);
            let created = curl(self.port, CONFIG_MAPS).args(["-S", "-d", &body]).output()?;
            ensure!(created.status.success(), "the first attempt to create {name} fails: {created:?}");
            self.names.insert(name);
            Ok(())
        })?;
        self.check_lists_and_watch(cluster, to.other().members[0])?;
        let mut changed = self.list_counts()?;
        changed.retain(|kind, count| before.get(kind) != Some(count));
        ensure!(changed.is_empty(), "the watch cache has listed again: {changed:?}");
        Ok(())
    }

    fn check_failover(&mut self, cluster: &mut Cluster, to: Site, step: &str) -> anyhow::Result<()> {
        let [deleted, lost] = ["deleted", "lost"].map(|word| format!("{word}-before-{step}"));
        self.create(deleted.clone())?;
        cut_off_standby(cluster, to)?;
        create_config_map(self.port, &lost)?;
        delete_config_map(self.port, &deleted)?;
        let seen: BTreeSet<_> =
            self.names.iter().filter(|name| **name != deleted).chain([&lost]).map(String::as_str).collect();
        wait_cached(self.port, &Vec::from_iter(seen))?;
        let before = self.list_counts()?;

        kill_site(cluster, to.other())?;
        let recovered = recover(cluster, to)?;
        self.create(format!("after-{step}"))?;
        // That makes an informer list again.
        wait("the old watch ends", || matches!(self.watch.0.try_wait(), Ok(Some(_))))?;
        check_lists(cluster.member(recovered), self.port, &self.names())?;

        return_as_standby(cluster, to.other())?;
        let mut stale = before;
        wait("the watch cache has listed every kind again", || {
            let now = self.list_counts().unwrap_or_default();
            stale.retain(|kind, count| now.get(kind) <= Some(count));
            stale.is_empty()
        })
        .with_context(|| format!("it has not listed {stale:?}"))?;
        get_with_retry(self.port, "/readyz")?;
        self.watch = start_watch(self.port, &self.events)?;
        self.names.iter().try_for_each(|name| wait_for_watch_event(&self.events, name))?;
        self.create(format!("watched-after-{step}"))?;
        self.check_lists_and_watch(cluster, to.other().members[0])
    }
}

#[test]
#[ignore = "make test-full PART=clients: needs kube-apiserver"]
fn watch_cache_lists_again_only_after_a_failover_and_agrees_with_the_store() -> anyhow::Result<()> {
    let (mut cluster, port) = (sites::start(&cluster_config()?, 3)?, free_port()?);
    let mut process = start_api_server(&cluster, port)?;
    create_config_map(port, "first")?;
    for number in WEST.members {
        let writes = metric_sum(
            cluster.member(number).address(),
            "grpc_server_handled_total",
            r#"grpc_code="OK",grpc_method="Txn""#,
        )?;
        ensure!(writes > 0.0, "kube-apiserver has not written through the standby's member {number}");
    }
    let events = cluster.dir().join("events");
    let mut api_server =
        ApiServer { port, names: ["first".to_owned()].into(), watch: start_watch(port, &events)?, events };
    api_server.check_lists_and_watch(&cluster, WEST.members[0])?;

    run_two_rounds(&mut cluster, &mut api_server)?;
    ensure!(process.0.try_wait()?.is_none(), "kube-apiserver has exited");
    drop((api_server, process));
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=clients: needs kube-apiserver"]
fn cut_off_standby_fails_no_request() -> anyhow::Result<()> {
    let cluster = sites::start(&cluster_config()?.with_flags(&[super::NO_STALE_READS]), 3)?;
    for (is_whole, listed) in [(false, 6), (true, 3)] {
        let (port, servers): (_, Vec<_>) =
            (free_port()?, (0..listed).map(|number| cluster.member(number).setup.client_url()).collect());
        let _process =
            crate::kubernetes::start_api_server_with_flags(cluster.dir(), &servers.join(","), &[], port)?;
        create_config_map(port, &format!("first-{listed}"))?;
        get_with_retry(port, "/readyz")?;
        super::while_cut_off(&cluster, is_whole, || {
            for count in 0..60 {
                let body = format!(r#"{{"metadata": {{"name": "map-{listed}-{count}"}}}}"#);
                let map = format!("{CONFIG_MAPS}/map-{listed}-{count}");
                for (path, flags) in
                    [(CONFIG_MAPS, &["-d", &body][..]), (&map, &[]), (CONFIG_MAPS, &[]), ("/readyz", &[])]
                {
                    let output = curl(port, path).arg("-S").args(flags).output()?;
                    ensure!(output.status.success(), "request {count} for {path} fails: {output:?}");
                }
            }
            Ok(())
        })?;
    }
    cluster.mark_passed()
}
