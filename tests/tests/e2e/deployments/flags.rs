//! Every flag that etcd has had since 3.4 must be accepted, and every flag in the help of real etcd.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use ::tests::{EtcdRelease, ServerBinary};
use anyhow::{Context, ensure};

/// Flags with their defaults, from lines like `  --name 'default'`.
fn flags_in_help(program: &ServerBinary) -> anyhow::Result<BTreeMap<String, String>> {
    let output = Command::new(&program.path).arg("--help").env_clear().output().context("ask for help")?;
    let text =
        String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    let flag = |line: &str| {
        let (name, default) = line.strip_prefix("  --")?.split_once(" '")?;
        Some((name.to_owned(), default.trim_end().strip_suffix('\'')?.to_owned()))
    };
    Ok(text.lines().filter_map(flag).collect())
}

/// Whether a member accepts this argument.
fn check_flag_accepted(program: &ServerBinary, word: &str) -> anyhow::Result<Result<(), String>> {
    let output = Command::new(&program.path).args(["config", "show", word]).env_clear().output()?;
    Ok(if output.status.success() {
        Ok(())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).into_owned())
    })
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn every_etcd_flag_is_accepted() -> anyhow::Result<()> {
    let own = ServerBinary::kvorum()?;
    let ours = flags_in_help(&own)?;
    let list = fs::read_to_string(::tests::repository_root().join("tests/scenarios/flags.names"))?;
    let lines = list.lines().filter(|line| !line.starts_with('#'));
    let known: BTreeMap<&str, &str> = lines.filter_map(|line| line.split_once(';')).collect();
    let mut wrong = Vec::new();
    for (name, versions) in &known {
        let word = match ours.get(*name) {
            Some(default) => format!("--{name}={default}"),
            None if *versions == "forgotten" => format!("--{name}=1"),
            None => {
                wrong.push(format!("--{name} is not in the help"));
                continue;
            }
        };
        wrong.extend(check_flag_accepted(&own, &word)?.err().map(|why| format!("{word}: {why}")));
    }
    for release in EtcdRelease::ALL {
        let theirs = flags_in_help(&ServerBinary::etcd_release(release)?)?;
        ensure!(theirs.len() > 60, "the help of etcd {} was not understood: {theirs:?}", release.version());
        let unknown = theirs.keys().filter(|name| !known.contains_key(name.as_str()));
        wrong.extend(unknown.map(|name| format!("etcd {} has --{name}", release.version())));
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}
