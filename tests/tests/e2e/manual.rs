//! The examples of the API guide give the answers that it shows, and the reference of flags is the program's own.

use std::fs;
use std::process::Command;

use ::tests::{Node, Program, root};
use anyhow::{Context as _, ensure};

/// Printed after each command.
const SEPARATOR: &str = "-- end of example --";

/// The commands of all `console` blocks, each with its answer.
fn examples(guide: &str) -> Vec<(String, String)> {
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

#[test]
fn api_guide_shows_the_real_answers() -> anyhow::Result<()> {
    let program = Program::kvorum()?;
    let node = Node::start(&program, &["--bcrypt-cost=4"])?;
    let guide = fs::read_to_string(root().join("docs/API.md"))?.replace("http://127.0.0.1:2379", &node.url());
    let examples = examples(&guide);
    let script: Vec<String> =
        examples.iter().map(|(command, _)| format!("{command}\necho '{SEPARATOR}'")).collect();
    let programs = program.path.parent().context("a folder")?.display();
    let output = Command::new("bash")
        .args(["-c", &format!("exec 2>&1\n{}", script.join("\n"))])
        .env("PATH", format!("{programs}:{}", std::env::var("PATH")?))
        .env("ETCDCTL_ENDPOINTS", node.url())
        .env("no_proxy", "*")
        .output()?;
    let output = String::from_utf8(output.stdout)?;
    ensure!(output.matches(SEPARATOR).count() == examples.len() && examples.len() > 30, "{output}");
    for ((command, shown), answer) in examples.iter().zip(output.split(SEPARATOR)) {
        let rest = shown.split(['…', '\n']).try_fold(answer, |rest, part| Some(rest.split_once(part)?.1));
        ensure!(rest.is_some(), "`{command}` answers\n{answer}\nand the guide shows\n{shown}");
    }
    Ok(())
}

#[test]
fn flag_reference_is_the_output_of_help() -> anyhow::Result<()> {
    let help = String::from_utf8(Program::kvorum()?.run(&["--help"])?.stdout)?;
    let page = format!(
        "# Flags\n\nGenerated from `kvorum --help`. [COMPATIBILITY](COMPATIBILITY.md#flags) compares the flags with \
         etcd's.\n\n```text\n{}\n```\n",
        help.trim_matches('\n')
    );
    let path = root().join("docs/FLAGS.md");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(&path, &page)?;
    }
    ensure!(fs::read_to_string(path)? == page, "docs/FLAGS.md is outdated; run this test with UPDATE_DOCS=1");
    Ok(())
}
