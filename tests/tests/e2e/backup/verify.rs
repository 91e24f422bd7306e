//! `kvorum verify` on data directorys of stopped members: intact ones, and copies with a flipped bit in each kind of
//! file. Also the recovery steps that it prints.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::kvorumctl;
use ::tests::{Cluster, ServerBinary};
use anyhow::{Context, ensure};
use serde_json::Value;

use crate::backup::state::{
    ROOT, dump_state, latest_revision_and_hash, run_kvorumctl, write_keys_and_enable_auth,
};
use crate::cluster::startup::start_restored;

/// The exit status and report of `kvorum verify` for a directory.
fn run_verify_command(dir: &Path) -> anyhow::Result<(i32, Value)> {
    let output = Command::new(ServerBinary::kvorum()?.path)
        .env_clear()
        .args(["verify", "--write-out=json", "--data-dir"])
        .arg(dir)
        .output()?;
    let status = output.status.code().context("it ends by itself")?;
    let printed = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    Ok((status, if printed.is_empty() { stderr.into() } else { serde_json::from_str(&printed)? }))
}

/// All files in a directory, by their relative paths.
fn read_files(dir: &Path) -> anyhow::Result<BTreeMap<String, Vec<u8>>> {
    let mut found = BTreeMap::new();
    let mut dirs = vec![dir.to_owned()];
    while let Some(at) = dirs.pop() {
        for entry in fs::read_dir(at)? {
            let path = entry?.path();
            if path.is_dir() {
                dirs.push(path);
            } else {
                found.insert(path.strip_prefix(dir)?.display().to_string(), fs::read(&path)?);
            }
        }
    }
    Ok(found)
}

/// A stopped member that was restored from a snapshot, with data of every kind in its database, and more in its WAL.
fn stopped_member_with_data() -> anyhow::Result<(Cluster, String, (i64, u32))> {
    let first = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    write_keys_and_enable_auth(&first, 0)?;
    let file = first.dir().join("whole.db").display().to_string();
    run_kvorumctl(&first, &[0], &[ROOT, "snapshot", "save", &file])?;
    let mut cluster = start_restored(&[&file])?;
    first.mark_passed()?;
    for number in 0..20 {
        run_kvorumctl(&cluster, &[0], &[ROOT, "put", &format!("later-{number}"), "x"])?;
    }
    let (shown, hashed) = (dump_state(&cluster, 0)?, latest_revision_and_hash(&cluster, 0)?);
    let (status, output) = run_verify_command(&cluster.member(0).data_dir())?;
    ensure!(status == 2 && output.as_str().is_some_and(|output| output.contains("is in use by")), "{output}");
    cluster.member_mut(0).kill()?;
    Ok((cluster, shown, hashed))
}

/// A copy of a data directory, which a test can damage.
struct DataDirCopy {
    dir: tempfile::TempDir,
}

impl DataDirCopy {
    fn new(intact: &BTreeMap<String, Vec<u8>>) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        for (name, bytes) in intact {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().context("below")?)?;
            fs::write(path, bytes)?;
        }
        Ok(Self { dir })
    }

    fn path(&self) -> PathBuf {
        self.dir.path().to_owned()
    }

    fn flip_bit(&self, name: &str, at: usize) -> anyhow::Result<()> {
        let path = self.dir.path().join(name);
        let mut bytes = fs::read(&path)?;
        *bytes.get_mut(at).with_context(|| format!("{name} has no byte {at}"))? ^= 1;
        Ok(fs::write(path, bytes)?)
    }
}

/// Checks that the report names this part and file as damaged.
fn ensure_damage_reported(copy: &DataDirCopy, part: &str, file: &str) -> anyhow::Result<Value> {
    let (status, output) = run_verify_command(&copy.path())?;
    ensure!(status == 1 && output["whole"] == false, "{file}: {status} {output}");
    let damages = output["damages"].as_array().context("a list")?;
    let is_it = |damage: &Value| {
        damage["part"] == part && damage["file"].as_str().is_some_and(|response| response.starts_with(file))
    };
    ensure!(damages.iter().any(is_it), "{part} {file}: {output}");
    ensure!(output["waysOut"].as_array().is_some_and(|ways| !ways.is_empty()), "{output}");
    Ok(output)
}

#[test]
fn verify_reports_damage_in_every_kind_of_file() -> anyhow::Result<()> {
    let (cluster, ..) = stopped_member_with_data()?;
    let dir = cluster.member(0).data_dir();
    let intact = read_files(&dir)?;
    let (status, output) = run_verify_command(&dir)?;
    ensure!(status == 0 && output["whole"] == true, "{output}");
    ensure!(output["database"]["rows"]["v2"].as_u64() > Some(100), "the v2 tree was not read: {output}");
    ensure!(output["database"]["rows"]["keys"].as_u64() > Some(60), "and v3: {output}");
    ensure!(read_files(&dir)? == intact, "verify has changed files");

    let named = |end: &str| intact.keys().filter(|name| name.ends_with(end)).cloned().collect::<Vec<_>>();
    let database =
        named(".sst").first().and_then(|name| name.rsplit_once('/')).context("files")?.0.to_owned();
    let manifest = named("").into_iter().find(|name| name.contains("/MANIFEST-")).context("a manifest")?;
    let mut cases = vec![
        ("folder", "member/format".to_owned(), 0, "member/format".to_owned()),
        ("folder", "member/current".to_owned(), 20, "member/current".to_owned()),
        ("log", "member/wal/meta".to_owned(), 30, "member/wal/meta".to_owned()),
        ("log", "member/wal/00000001.seg".to_owned(), 100, "member/wal/00000001.seg".to_owned()),
        ("database", manifest, 40, database.clone()),
        ("database", format!("{database}/CURRENT"), 3, database.clone()),
    ];
    let mut tables = Vec::new();
    for name in named(".sst") {
        let copy = DataDirCopy::new(&intact)?;
        fs::remove_file(copy.path().join(&name))?;
        // A kill during a flush or a compaction leaves a file that is no part of the database.
        if run_verify_command(&copy.path())
            .is_ok_and(|(status, now)| status == 0 && now["database"] == output["database"])
        {
            continue;
        }
        ensure_damage_reported(&copy, "database", &database)?;
        tables.push(name);
    }
    ensure!(tables.len() >= 4, "expected a file for each column family: {tables:?}");
    for name in tables {
        cases.push(("database", name.clone(), 10, name));
    }
    for (part, name, at, response) in cases {
        let copy = DataDirCopy::new(&intact)?;
        copy.flip_bit(&name, at)?;
        ensure_damage_reported(&copy, part, &response)?;
    }
    // Missing files.
    for (part, name, response) in [
        ("log", "member/wal/00000001.seg".to_owned(), "member/wal"),
        ("log", "member/wal/meta".to_owned(), "member/wal"),
    ] {
        let copy = DataDirCopy::new(&intact)?;
        fs::remove_file(copy.path().join(&name))?;
        ensure_damage_reported(&copy, part, response)?;
    }
    // A WAL that does not match the database.
    let copy = DataDirCopy::new(&intact)?;
    fs::remove_dir_all(copy.path().join("member/wal"))?;
    fs::create_dir(copy.path().join("member/wal"))?;
    ensure_damage_reported(&copy, "log", "member/wal")?;

    let (status, output) = run_verify_command(&dir.join("nowhere"))?;
    ensure!(
        status == 2 && output.as_str().is_some_and(|output| output.contains("there is no member data")),
        "{output}"
    );
    cluster.mark_passed()
}

#[test]
fn salvage_restores_data_up_to_the_wal_damage() -> anyhow::Result<()> {
    let (cluster, shown, hashed) = stopped_member_with_data()?;
    let dir = cluster.member(0).data_dir();
    let intact = read_files(&dir)?;
    let from = |path: &Path| format!("--from-data-dir={}", path.display());

    // An intact directory can be restored directly, and the directory of a stopped member can be backed up.
    let copy = start_restored(&[&from(&dir)])?;
    ensure!(latest_revision_and_hash(&copy, 0)? == hashed, "the hash differs");
    ensure!(dump_state(&copy, 0)? == shown, "other data differs");
    copy.mark_passed()?;
    let kept = cluster.dir().join("backup");
    let words = ["backup".to_owned(), format!("--data-dir={}", dir.display())];
    let words = [&words[0], &words[1], &format!("--backup-dir={}", kept.display())];
    kvorumctl(&words.map(String::as_str))?;
    let refused = kvorumctl(&words.map(String::as_str)).err().context("no error")?.to_string();
    ensure!(refused.contains("not empty"), "{refused}");
    let (status, output) = run_verify_command(&kept)?;
    ensure!(status == 0 && output["database"]["revision"] == hashed.0, "{output}");
    let target = kept.display().to_string();
    let output = kvorumctl(&["migrate", "--data-dir", &target, "--target-version=3.6"])?;
    ensure!(output.starts_with("nothing to do: "), "{output}");

    // Damages a WAL record that is followed by others.
    let copy = DataDirCopy::new(&intact)?;
    let log = intact.get("member/wal/00000001.seg").context("a segment")?;
    let at = log.windows(7).position(|text| text == b"later-9").context("the record of that put")?;
    copy.flip_bit("member/wal/00000001.seg", at)?;
    let output = ensure_damage_reported(&copy, "log", "member/wal/00000001.seg")?;
    let way = output["waysOut"].as_array().into_iter().flatten().find_map(|way| {
        way["command"].as_str().filter(|command| command.contains("--salvage")).map(str::to_owned)
    });
    let way = way.with_context(|| format!("no recovery step: {output}"))?;
    ensure!(way.contains("--name ") && way.contains("--initial-cluster "), "{way}");
    let target = cluster.dir().join("salvaged").display().to_string();
    let words: Vec<String> = way.replace("NEW-DIR", &target).split(' ').skip(1).map(str::to_owned).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let without: Vec<&str> = words.iter().copied().filter(|word| *word != "--salvage").collect();
    let refused = kvorumctl(&without).err().context("the damage is ignored")?.to_string();
    ensure!(refused.contains("kvorum verify") && !Path::new(&target).exists(), "{refused}");
    kvorumctl(&words)?;
    let (status, output) = run_verify_command(Path::new(&target))?;
    ensure!(status == 0, "{output}");
    ensure!(output["database"]["revision"] == hashed.0 - 11, "data before the damage is missing: {output}");
    cluster.mark_passed()
}

#[test]
fn restore_from_data_dir_keeps_the_last_acknowledged_write() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 3))?;
    let leader = cluster.wait_leader()?;
    let client = cluster.member(leader).client()?;
    for number in 0..10 {
        client.put(&format!("key-{number}"), "x")?;
    }
    // The power fails everywhere, and only one disk survives.
    for number in 0..3 {
        cluster.member_mut(number).kill()?;
    }
    let from = format!("--from-data-dir={}", cluster.member(leader).data_dir().display());
    let restored = start_restored(&[&from])?;
    ensure!(restored.member(0).client()?.get("key-9")?.as_deref() == Some("x"), "the last write is lost");
    restored.mark_passed()?;
    cluster.mark_passed()
}
