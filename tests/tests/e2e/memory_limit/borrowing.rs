//! A member without a limit gives the machine's memory back when other programs need it.

use std::fs;
use std::os::unix::fs::FileExt as _;

use ::tests::client::{lazy_channel, runtime};
use ::tests::{StandaloneServer, until};
use anyhow::{Context as _, ensure};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::{PutRequest, RangeRequest};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::{TIMEOUT, wrap_kvorum};

const KEYS: usize = 8000;
const VALUE_BYTES: usize = 50_000;

#[test]
#[ignore = "make test-full PART=memory: needs root, and a machine without a memory limit"]
fn idle_member_returns_borrowed_memory_to_the_kernel_needs_root() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let path = dir.path().join("meminfo");
    let meminfo = fs::File::create(&path)?;
    let set_available = |kib: u32| {
        meminfo.write_all_at(format!("MemTotal: 8000000 kB\nMemAvailable: {kib:8} kB\n").as_bytes(), 0)
    };
    set_available(7_000_000)?;
    let mount = r#"exec unshare --mount sh -c 'mount --bind "$0" /proc/meminfo && exec "$@"'"#;
    let server =
        StandaloneServer::start(&wrap_kvorum(dir.path(), &format!("{mount} {}", path.display()))?, &[])?;
    let used_mib = || {
        let status = fs::read_to_string(format!("/proc/{}/status", server.pid()?)).ok()?;
        Some(status.split_once("RssAnon:")?.1.split_whitespace().next()?.parse::<u64>().ok()? >> 10)
    };
    let mut client = KvClient::new(lazy_channel(server.address(), TIMEOUT)?);
    // Random bytes cannot be compressed, so the database outgrows its own caches.
    let mut value = vec![0_u8; VALUE_BYTES];
    StdRng::seed_from_u64(0).fill(&mut value[..]);
    for number in 0..KEYS {
        let put =
            PutRequest { key: number.to_string().into(), value: value.clone().into(), ..Default::default() };
        runtime().block_on(client.put(put))?;
    }
    // The values that are read again lie between the others, and would survive an eviction.
    for number in (0..KEYS).chain((0..KEYS).step_by(9)) {
        runtime()
            .block_on(client.range(RangeRequest { key: number.to_string().into(), ..Default::default() }))?;
    }
    ensure!(used_mib() > Some(400), "nothing is borrowed: {:?} MiB", used_mib());
    set_available(100_000)?;
    until(TIMEOUT, || used_mib().filter(|mib| *mib < 200).map(drop))
        .with_context(|| format!("{:?} MiB stay in use", used_mib()))
}
