//! Compactions between the requests of a mirror that copies or compares. Each side has more keys than fit into one page.

use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use ::tests::Client;
use anyhow::ensure;

use super::default_position::{Site, compact, mark_passed};

/// The key with which the second page of [`pairs`] is requested.
const SECOND_PAGE: &str = "a099\0";
/// The position has this word while a copy writes.
const COPYING: &str = "copying";

fn pairs(count: usize, value: &str) -> String {
    (0..count).map(|number| format!("a{number:03}={value}")).collect::<Vec<_>>().join(" ")
}

/// Puts a relay before the site. It calls `act` with a direct client, before it forwards anything that a client has sent.
fn intercept(
    site: &mut Site,
    act: impl FnMut(&Client, &str) -> anyhow::Result<()> + Send + 'static,
) -> anyhow::Result<()> {
    let (listener, member) = (TcpListener::bind("127.0.0.1:0")?, site.cluster.member(0).address());
    site.relay_url = Some(format!("http://{}", listener.local_addr()?));
    let shared = Arc::new(Mutex::new((act, Client::new(member)?)));
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let shared = Arc::clone(&shared);
            thread::spawn(move || {
                let mut upstream = TcpStream::connect(member)?;
                let (mut from, mut to) = (upstream.try_clone()?, client.try_clone()?);
                thread::spawn(move || io::copy(&mut from, &mut to));
                let mut buffer = vec![0; 65_536];
                while let length @ 1.. = client.read(&mut buffer)? {
                    let (act, direct) = &mut *shared.lock().expect("no action panics");
                    act(direct, &String::from_utf8_lossy(&buffer[..length]))?;
                    upstream.write_all(&buffer[..length])?;
                }
                anyhow::Ok(())
            });
        }
    });
    Ok(())
}

/// Calls `act` and compacts, before the first request with these words.
fn compact_before(
    site: &mut Site,
    words: &'static str,
    act: fn(&Client) -> anyhow::Result<i64>,
) -> anyhow::Result<()> {
    let mut is_due = true;
    intercept(site, move |client, sent| {
        if sent.contains(words) && std::mem::take(&mut is_due) {
            act(client)?;
            compact(client)?;
        }
        Ok(())
    })
}

#[test]
fn mirror_copies_and_verifies_while_the_destination_is_compacted_before_each_request() -> anyhow::Result<()> {
    let (source, mut target) = (Site::start(&pairs(130, "1"))?, Site::start(&pairs(110, "1"))?);
    intercept(&mut target, |client, _| compact(client))?;
    for (name, flags, value) in [
        ("kvorumctl", "", "1"),
        ("kvorumctl", "", "2"),
        ("etcdctl", "", "3"),
        ("etcdctl", "--overwrite", "4"),
        ("kvorumctl", "--position=Position", "5"),
        ("kvorumctl", "--position=Position", "6"),
    ] {
        source.put(&pairs(130, value))?;
        compact(&source.client)?;
        let mirror = source.mirror_as(name, &target, &format!("--prefix=a {flags}"))?;
        mirror.wait_pairs(&pairs(130, value))?;
        // This change can only come through the watch, after the copy is complete.
        source.put("a000=followed")?;
        mirror.wait_pairs(&pairs(130, value).replacen(&format!("={value}"), "=followed", 1))?;
    }
    let verify = ["--prefix=a --verify", "--prefix=a --verify --position=Position"];
    for flags in verify {
        let mut mirror = source.mirror_to(&target, flags)?;
        ensure!(mirror.wait_exit()? == Some(0), "{flags}: {}", mirror.log());
    }
    target.put("a120=other")?;
    for flags in verify {
        source.mirror_to(&target, flags)?.expect_stop(&["1 keys differ"])?;
    }
    mark_passed([source, target])
}

#[test]
fn compaction_hides_no_write_that_another_client_makes_after_the_check() -> anyhow::Result<()> {
    let (source, mut target) = (Site::start("a=1 b=1")?, Site::start("")?);
    compact_before(&mut target, COPYING, |client| client.put("b", "mine"))?;
    source.mirror_to(&target, "")?.expect_stop(&["another client has changed \"b\""])?;
    ensure!(target.client.get("b")?.as_deref() == Some("mine"));
    mark_passed([source, target])
}

#[test]
fn first_copy_brings_back_no_key_that_is_deleted_before_a_compaction() -> anyhow::Result<()> {
    let (source, mut target) = (Site::start("a=1 c=1 d=1")?, Site::start("b=other c=1")?);
    compact_before(&mut target, COPYING, |client| client.delete("c"))?;
    source.mirror_to(&target, "--keep-other-keys")?.expect_stop(&["another client has changed \"c\""])?;
    ensure!(target.client.get("c")?.is_none());
    mark_passed([source, target])
}

#[test]
fn later_copy_brings_back_no_key_that_is_deleted_before_a_compaction() -> anyhow::Result<()> {
    let (source, mut target) = (Site::start("b=1 c=1")?, Site::start("")?);
    source.mirror_to(&target, "")?.wait_pairs("b=1 c=1")?;
    // By its revisions, `c` is now as new as `a`, which was never mirrored.
    source.client.delete("c")?;
    source.put("a=2 c=2")?;
    compact(&source.client)?;
    compact_before(&mut target, COPYING, |client| client.delete("c"))?;
    source.mirror_to(&target, "")?.expect_stop(&["another client has changed \"c\""])?;
    ensure!(target.client.get("c")?.is_none());
    mark_passed([source, target])
}

#[test]
fn mirror_copies_and_verifies_across_a_compaction_of_the_source() -> anyhow::Result<()> {
    let (mut source, target) = (Site::start(&pairs(130, "1"))?, Site::start("")?);
    compact_before(&mut source, SECOND_PAGE, |client| client.delete("a129"))?;
    let mirror = source.mirror_to(&target, "")?;
    mirror.wait_pairs(&pairs(129, "1"))?;
    ensure!(mirror.log().contains("compacted the revision of the copy"), "{}", mirror.log());
    drop(mirror);

    compact_before(&mut source, SECOND_PAGE, |client| client.put("a128", "1"))?;
    let mut verify = source.mirror_to(&target, "--verify")?;
    ensure!(verify.wait_exit()? == Some(0), "{}", verify.log());
    drop(verify);
    mark_passed([source, target])
}
