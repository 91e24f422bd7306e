//! The examples of the API pages give the answers that they show and leave nothing behind, and the references of flags,
//! commands and metrics are the programs' own.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::{Cluster, ServerBinary, StandaloneServer, http1, repository_root};
use anyhow::{Context as _, ensure};

/// Printed after each command.
const SEPARATOR: &str = "-- end of example --";

/// The pages use the ports of the Compose cluster.
const COMPOSE_URLS: [&str; 3] = ["http://127.0.0.1:2379", "http://127.0.0.1:22379", "http://127.0.0.1:32379"];

/// Prints all keys of both APIs, the leases, and whether authentication is on.
const PRINT_STATE: &str = "set -e
curl -sSf 'http://127.0.0.1:2379/v2/keys/?recursive=true&sorted=true&quorum=true'
curl -sSf http://127.0.0.1:2379/v2/auth/enable
kvorumctl get '' --prefix
kvorumctl lease list
kvorumctl auth status";

/// Sets up what the section on tokens asks of its reader.
const ENABLE_USERS: &str = "set -e
kvorumctl user add root:$PASSWORD
kvorumctl user grant-role root root
kvorumctl role add app
kvorumctl role grant-permission app read /app/ --prefix
kvorumctl user add app:$PASSWORD
kvorumctl user grant-role app app
kvorumctl auth enable";

/// The commands of all `console` blocks, each with its answer.
fn parse_console_examples(guide: &str) -> Vec<(String, String)> {
    let blocks = guide.split("```console\n").skip(1).filter_map(|block| block.split_once("```"));
    let mut examples: Vec<(String, String)> = Vec::new();
    for line in blocks.flat_map(|(block, _)| block.lines()) {
        match (line.strip_prefix("$ "), line.strip_prefix("> "), examples.last_mut()) {
            (Some(command), ..) => examples.push((command.to_owned(), String::new())),
            (_, Some(more), Some((command, _))) => command.extend(["\n", more]),
            (.., Some((_, answer))) => answer.extend([line, "\n"]),
            _ => panic!("an answer without a command: {line}"),
        }
    }
    examples
}

/// Runs a script that is written for the Compose cluster, and returns all that it prints.
fn run_script(cluster: &Cluster, script: &str) -> anyhow::Result<String> {
    let mut script = format!("exec 2>&1\n{script}");
    for (number, url) in COMPOSE_URLS.into_iter().enumerate() {
        script = script.replace(url, &cluster.member(number).setup.client_url());
    }
    let program = ServerBinary::kvorum()?;
    let programs = program.path.parent().context("a directory")?.display();
    let output = Command::new("bash")
        .args(["-c", &script])
        .env("PATH", format!("{programs}:{}", std::env::var("PATH")?))
        .env("ETCDCTL_ENDPOINTS", cluster.member(0).setup.client_url())
        .env("PASSWORD", "secret")
        .env("no_proxy", "*")
        .output()?;
    let printed = String::from_utf8(output.stdout)?;
    ensure!(output.status.success(), "{script}\nfails with\n{printed}");
    Ok(printed)
}

/// Runs the examples of `text` in one shell, and compares their answers. There must be at least `count_min`.
fn check_examples(cluster: &Cluster, text: &str, count_min: usize) -> anyhow::Result<()> {
    let examples = parse_console_examples(text);
    let script: Vec<String> =
        examples.iter().map(|(command, _)| format!("{command}\necho '{SEPARATOR}'")).collect();
    let output = run_script(cluster, &script.join("\n"))?;
    ensure!(output.matches(SEPARATOR).count() == examples.len() && examples.len() >= count_min, "{output}");
    for ((command, shown), answer) in examples.iter().zip(output.split(SEPARATOR)) {
        let rest = shown.split(['…', '\n']).try_fold(answer, |rest, part| Some(rest.split_once(part)?.1));
        let is_as_shown = if shown.is_empty() { answer.trim().is_empty() } else { rest.is_some() };
        ensure!(is_as_shown, "`{command}` answers\n{answer}\nand the page shows\n{shown}");
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs curl"]
fn api_examples_match_real_responses_and_leave_nothing_behind() -> anyhow::Result<()> {
    let read = |page: &str| fs::read_to_string(repository_root().join("docs").join(page));
    let config = ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_flags(&["--bcrypt-cost=4"]);
    let cluster = Cluster::start(&config)?;
    // This writes Flannel's real key in both APIs, which the other pages must not touch.
    check_examples(&cluster, &read("operations/clients.md")?, 4)?;
    let before = run_script(&cluster, PRINT_STATE)?;
    let (v2, v3) = (read("api-v2.md")?, read("api-v3.md")?);
    let (v3, tokens) = v3.split_once("\n## Users and tokens\n").context("the section on tokens")?;
    for text in [v2.as_str(), v3] {
        check_examples(&cluster, text, 30)?;
        let after = run_script(&cluster, PRINT_STATE)?;
        ensure!(after == before, "the examples change\n{before}\ninto\n{after}");
    }
    run_script(&cluster, ENABLE_USERS)?;
    check_examples(&cluster, tokens, 4)?;
    cluster.mark_passed()
}

#[test]
fn commands_of_the_users_page_succeed_in_their_order() -> anyhow::Result<()> {
    // Every prompt gets the same password.
    const TYPE_PASSWORDS: &str = "set -e\nkvorumctl() { yes \"$PASSWORD\" | command kvorumctl \"$@\"; }\n";
    let page = fs::read_to_string(repository_root().join("docs/operations/users.md"))?;
    let blocks = page.split("```sh\n").skip(1).filter_map(|block| Some(block.split_once("```")?.0));
    let config = ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_flags(&["--bcrypt-cost=4"]);
    let cluster = Cluster::start(&config)?;
    let printed = run_script(&cluster, &[TYPE_PASSWORDS].into_iter().chain(blocks).collect::<String>())?;
    ensure!(printed.matches("Authentication Enabled").count() == 2, "{printed}");
    ensure!(printed.contains("its user root keeps the old password"), "{printed}");
    cluster.mark_passed()
}

#[test]
fn flag_reference_is_the_output_of_help() -> anyhow::Result<()> {
    let help = String::from_utf8(ServerBinary::kvorum()?.run(&["--help"])?.stdout)?;
    let page = format!(
        "# Flags\n\nGenerated from `kvorum --help`. [COMPATIBILITY](COMPATIBILITY.md#flags) compares the flags with \
         etcd's.\n\n```text\n{}\n```\n",
        help.trim_matches('\n')
    );
    check_generated_page("FLAGS.md", &page)
}

/// What kvorumctl prints for these words, without what every help repeats.
fn kvorumctl_help(words: &[&str], api: &str) -> anyhow::Result<String> {
    let output = crate::kvorumctl::run_with_env(words, &[("COLUMNS", "100"), ("ETCDCTL_API", api)])?;
    ensure!(output.status.success(), "{words:?}: {output:?}");
    let text = String::from_utf8(output.stdout)?;
    let is_repeated = |line: &&str| {
        let line = line.trim_start();
        ["-h, --help", "Print help", "help  ", "`kvorumctl options` lists", "`kvorumctl --help` lists"]
            .iter()
            .any(|begin| line.starts_with(begin))
    };
    let lines: Vec<&str> = text.lines().filter(|line| !is_repeated(line)).map(str::trim_end).collect();
    let text = lines.join("\n");
    let paragraphs = text.split("\n\n").map(|paragraph| paragraph.trim_matches('\n'));
    Ok(paragraphs.filter(|paragraph| !["", "Options:"].contains(paragraph)).collect::<Vec<_>>().join("\n\n"))
}

/// The commands that a help lists. The main help of v3 has them in groups with titles of their own.
fn listed_commands(help: &str, is_list: impl Fn(&str) -> bool) -> Vec<&str> {
    let lists = help.split("\n\n").filter_map(|paragraph| paragraph.split_once(":\n"));
    let lines = lists.filter(|(title, _)| is_list(title)).flat_map(|(_, list)| list.lines());
    lines
        .filter_map(|line| line.strip_prefix("  ")?.split(' ').next())
        .filter(|name| !name.is_empty())
        .collect()
}

/// Appends a section for the command `path`, and one for each of its subcommands.
fn append_command(page: &mut String, path: &[&str], api: &str) -> anyhow::Result<()> {
    let help = kvorumctl_help(&[path, &["--help"]].concat(), api)?;
    let name = path.join(" ");
    ensure!(help.contains(&format!("Usage: kvorumctl {name}")), "{name}: {help}");
    let (level, prefix) = ("#".repeat(path.len() + 2), if api == "2" { "v2 " } else { "" });
    page.extend(["\n", &level, " ", prefix, &name, "\n\n```text\n", &help, "\n```\n"]);
    let inner = listed_commands(&help, |title| title == "Commands");
    inner.into_iter().try_for_each(|inner| append_command(page, &[path, &[inner]].concat(), api))
}

#[test]
fn kvorumctl_reference_is_the_output_of_help() -> anyhow::Result<()> {
    let (v3, v2) = (kvorumctl_help(&["--help"], "3")?, kvorumctl_help(&["--help"], "2")?);
    let mut page = format!(
        "# kvorumctl\n\nGenerated from the `--help` of each command. Called as `etcdctl` or `etcdutl`, the program \
         takes the place of that tool;\n[COMPATIBILITY](COMPATIBILITY.md) lists the differences.\n\n\
         ## Overview\n\n```text\n{v3}\n```\n\n## Flags of all commands\n\n```text\n{}\n```\n\n## Commands\n",
        kvorumctl_help(&["options"], "3")?
    );
    let commands = listed_commands(&v3, |title| title != "Examples");
    ensure!(commands.len() >= 33, "{commands:?}");
    commands.into_iter().try_for_each(|name| append_command(&mut page, &[name], "3"))?;
    page.extend(["\n## Commands for v2\n\n```text\n", &v2, "\n```\n"]);
    let commands = listed_commands(&v2, |title| title == "Commands");
    ensure!(commands.len() >= 18, "{commands:?}");
    commands.into_iter().try_for_each(|name| append_command(&mut page, &[name], "2"))?;
    check_generated_page("KVORUMCTL.md", &page)
}

pub(crate) fn check_generated_page(name: &str, page: &str) -> anyhow::Result<()> {
    let path = repository_root().join("docs").join(name);
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(&path, page)?;
    }
    ensure!(fs::read_to_string(path)? == page, "docs/{name} is outdated; run this test with UPDATE_DOCS=1");
    Ok(())
}

/// Every name of a metric in the member's source, with the text that directly follows it.
fn metrics_in_source() -> anyhow::Result<BTreeMap<String, String>> {
    let pattern = r#""(etcd|kvorum)_\w+"(,\s*"[^"]*")?"#;
    let found = Command::new("grep")
        .args([
            "-rhozP",
            "--exclude-dir=tests",
            pattern,
            "crates/admission",
            "crates/server",
            "crates/kvorum/src",
            "crates/tls",
            "gateway/src",
        ])
        .current_dir(repository_root())
        .output()?;
    let pair = |found: &str| {
        let mut texts = found.split('"').skip(1).step_by(2).map(str::to_owned);
        Some((texts.next()?, texts.next().unwrap_or_default()))
    };
    Ok(String::from_utf8(found.stdout)?.split('\0').filter_map(pair).collect())
}

#[test]
fn metric_reference_matches_exported_metrics() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let backups = ["snapshot", "archive"].map(|kind| format!("--{kind}-dir={}/{kind}", dir.path().display()));
    let peer_url = format!("--listen-peer-urls=https://127.0.0.1:{}", ::tests::free_port()?);
    let flags = ["--metrics=extensive", "--peer-auto-tls", &peer_url, &backups[0], &backups[1]];
    let node = StandaloneServer::start(&ServerBinary::kvorum()?, &flags)?;
    let get = |path| {
        http1::send_on_new_connection(
            node.address(),
            &http1::encode_request("GET", path, &[], None),
            Duration::from_mins(1),
        )
    };
    // These create the families of durations, of health checks and of failed v2 requests.
    let client = ::tests::Client::new(node.address())?;
    client.put("key", "value")?;
    client.get("key")?;
    get("/readyz")?;
    get("/v2/keys/missing")?;
    let text = get("/metrics")?.body_text();
    let comments = |kind| text.lines().filter_map(move |line| line.strip_prefix(kind)?.split_once(' '));
    let types: BTreeMap<&str, &str> = comments("# TYPE ").collect();
    let mut page =
        "# Metrics\n\nGenerated from `/metrics` of a member with TLS, backups and `--metrics=extensive`. \
                    [Monitoring](operations/monitoring.md)\nexplains alerts and labels.\n\n\
                    | name | type | meaning |\n|---|---|---|\n"
            .to_owned();
    page.extend(comments("# HELP ").map(|(name, help)| format!("| `{name}` | {} | {help} |\n", types[name])));
    page += "\nThese appear with the first peer, site, snapshot or alarm:\n\n| name | meaning |\n|---|---|\n";
    for (name, help) in metrics_in_source()?.iter().filter(|(name, _)| !types.contains_key(name.as_str())) {
        ensure!(help.contains(' '), "{name} is not exported, and its help text does not follow its name");
        page.extend(["| `", name, "` | ", help, " |\n"]);
    }
    check_generated_page("METRICS.md", &page)
}
