//! The processes: three members and two proxies on the stepped clock, and a mirror with its destination on the real one.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::kvorumctl;
use ::tests::{Cluster, ServerBinary, free_port};
use anyhow::ensure;
use client::{Client, Config, Credentials, Endpoint, Tls, TlsFiles};

use super::clock::SteppedClock;
use super::options::{Choice, Options};

pub(super) const MEMBERS: [usize; 3] = [0, 1, 2];
/// The mirror copies this prefix.
pub(super) const QUIET: &str = "quiet/";

/// A proxy or the mirror. It is killed when this is dropped.
pub(super) struct Service {
    pub(super) child: Child,
    pub(super) log: PathBuf,
    pub(super) address: SocketAddr,
    pub(super) metrics: SocketAddr,
}

impl Service {
    /// In `words`, `ADDRESS` and `METRICS` stand for two free addresses.
    fn start(command: &mut Command, words: &str, log: PathBuf) -> anyhow::Result<Self> {
        let [address, metrics] =
            [free_port()?, free_port()?].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        command.args(
            words
                .replace("ADDRESS", &address.to_string())
                .replace("METRICS", &metrics.to_string())
                .split_whitespace(),
        );
        let child = command
            .current_dir(log.with_file_name(""))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(&log)?)
            .spawn()?;
        Ok(Self { child, log, address, metrics })
    }

    pub(super) fn check_running(&mut self) -> anyhow::Result<()> {
        let log = fs::read_to_string(&self.log)?;
        ensure!(
            self.child.try_wait()?.is_none(),
            "{} ends with: {:?}",
            self.log.display(),
            log.lines().last()
        );
        Ok(())
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        drop((self.child.kill(), self.child.wait()));
    }
}

pub(super) struct Site {
    pub(super) options: Options,
    pub(super) clock: SteppedClock,
    pub(super) grpc_proxy: Service,
    pub(super) v2_proxy: Service,
    pub(super) mirror: Service,
    pub(super) destination: Cluster,
    pub(super) cluster: Cluster,
    /// The members' client URLs, with TLS if that is chosen.
    pub(super) urls: Vec<String>,
}

impl Site {
    pub(super) fn start(options: Options) -> anyhow::Result<Self> {
        let program = ServerBinary::kvorum()?;
        let mut config =
            ClusterConfig::new(&program, MEMBERS.len()).with_timing(300, 3000).with_flags(&options.flags());
        config.with_tls = options.has(Choice::Tls);
        let mut cluster = Cluster::new_unstarted(&config)?;
        let (dir, mut urls) = (cluster.dir().to_owned(), Vec::new());
        let clock = SteppedClock::create(&dir)?;
        fs::write(dir.join("jwt.key"), "a key that only this test signs with")?;
        for number in MEMBERS {
            let setup = &mut cluster.member_mut(number).setup;
            setup.environment.clone_from(&clock.environment);
            urls.push(setup.tls.as_ref().map_or(setup.client_url(), ::tests::cluster::MemberTls::client_url));
        }
        cluster.start_all()?;
        if options.has(Choice::Users) {
            for line in ["user add root:secret", "user grant-role root root", "auth enable"] {
                let line = format!("--endpoints={} {line}", cluster.member(0).address());
                kvorumctl(&line.split(' ').collect::<Vec<_>>())?;
            }
        }

        let flags_of = |choice, flags| if options.has(choice) { flags } else { "" };
        let cacert = flags_of(Choice::Tls, "--cacert=certs/ca.pem");
        let proxy = |words: String, log| {
            Service::start(Command::new(&program.path).envs(clock.environment.clone()), &words, dir.join(log))
        };
        let grpc_proxy = proxy(
            format!(
                "grpc-proxy start --listen-addr=ADDRESS --metrics-addr=http://METRICS --endpoints={} {cacert}",
                urls.join(",")
            ),
            "grpc-proxy.log",
        )?;
        let peer_tls = flags_of(
            Choice::Tls,
            "--peer-trusted-ca-file=certs/ca.pem --peer-cert-file=certs/peer.pem --peer-key-file=certs/peer-key.pem",
        );
        let members = &cluster.member(0).setup.initial_cluster;
        let v2_proxy = proxy(
            format!(
                "--proxy=on --data-dir=proxy --listen-client-urls=http://ADDRESS --listen-metrics-urls=http://METRICS \
                 --initial-cluster={members} {peer_tls}"
            ),
            "v2-proxy.log",
        )?;
        let destination = Cluster::start(&ClusterConfig::new(&program, 1))?;
        let (user, target) =
            (flags_of(Choice::Users, "--user=root:secret"), destination.member(0).setup.client_url());
        let words = format!(
            "--endpoints={} {cacert} {user} make-mirror --prefix={QUIET} --metrics-listen=METRICS {target}",
            urls[0]
        );
        let mirror = Service::start(
            &mut Command::new(program.path.with_file_name("kvorumctl")),
            &words,
            dir.join("mirror.log"),
        )?;
        Ok(Self { options, clock, grpc_proxy, v2_proxy, mirror, destination, cluster, urls })
    }

    /// A client that logs in again and changes its endpoint by itself, as real ones do.
    pub(super) fn client(&self, urls: &[String]) -> anyhow::Result<Client> {
        let files = TlsFiles { cacert: Some(self.cluster.dir().join("certs/ca.pem")), ..TlsFiles::default() };
        Ok(Client::new(Config {
            endpoints: urls.iter().map(|url| Endpoint::parse(url)).collect::<Result<_, _>>()?,
            tls: self.options.has(Choice::Tls).then(|| Tls::new(&files)).transpose()?,
            credentials: self
                .options
                .has(Choice::Users)
                .then(|| Credentials { name: "root".into(), password: "secret".into() }),
            ..Config::default()
        }))
    }

    pub(super) fn proxy_client(&self) -> anyhow::Result<Client> {
        self.client(&[format!("http://{}", self.grpc_proxy.address)])
    }
}
