//! The data files in `tests/scenarios/etcdctl/`: etcdctl commands in the order in which they are run.
//!
//! Lines that start with `#` are comments. The other lines are:
//!
//! ```text
//! servers 3                       the number of members; `servers 1 and a mirror` also starts a separate server
//! > put foo "two words"           runs a command
//! | a line                        a line of the command's input
//! ~> endpoint health              repeats the command until it succeeds
//! %> check perf                   compares the output without numbers and check results, which depend on the machine
//! a> watch foo                    starts a command as the stream `a`, and keeps it running
//! a| a line                       sends a line of input now
//! a? some words                   waits for this text in the output, after the part that was already waited for
//! a^                              sends SIGINT, then waits for the exit
//! a.                              closes the input, then waits for the exit
//! ```
//!
//! Files with a name that starts with `v2-` use `ETCDCTL_API=2`, and only run with 3.4.23.
//!
//! Any of these lines can start with `3.5:` or `3.4:` if only that version of etcdctl supports it.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};

/// How a command is run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CommandRunMode {
    /// Run once and compare the output.
    Once,
    /// Repeat until the exit code is zero.
    UntilSuccess,
    /// Run once, and compare the output without numbers and check results.
    IgnoreNumbers,
}

/// The action of a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LineAction {
    /// Runs a command with this input.
    Run { mode: CommandRunMode, command: String, input: String },
    /// Starts a stream.
    Spawn { stream: char, command: String },
    /// Sends a line to a stream.
    Input { stream: char, text: String },
    /// Waits for text from a stream.
    Expect { stream: char, text: String },
    /// Sends SIGINT to a stream.
    Interrupt { stream: char },
    /// Closes the input of a stream.
    Close { stream: char },
}

/// A line of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ScriptLine {
    /// The line number.
    pub(crate) line: usize,
    /// The only version of etcdctl that runs this line.
    pub(crate) only_version: Option<String>,
    /// The action.
    pub(crate) action: LineAction,
}

/// A data file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Script {
    /// The file name without extension.
    pub(crate) name: String,
    /// The number of members.
    pub(crate) servers: usize,
    /// Whether a separate server runs next to the cluster.
    pub(crate) mirror: bool,
    /// The lines of the script.
    pub(crate) steps: Vec<ScriptLine>,
}

impl Script {
    /// Whether the script uses the v2 API.
    pub(crate) fn is_v2(&self) -> bool {
        self.name.starts_with("v2-")
    }
}

/// All scripts, sorted by name.
pub(crate) fn load_scripts(dir: &Path) -> anyhow::Result<Vec<Script>> {
    let entries = fs::read_dir(dir).with_context(|| format!("list {}", dir.display()))?;
    let mut files: Vec<PathBuf> = entries.map(|entry| Ok(entry?.path())).collect::<anyhow::Result<_>>()?;
    files.retain(|file| file.extension().is_some_and(|ending| ending == "txt"));
    files.sort();
    files.iter().map(|file| read_script(file)).collect()
}

fn read_script(file: &Path) -> anyhow::Result<Script> {
    let name = file.file_stem().context("a file name")?.to_string_lossy().into_owned();
    let text = fs::read_to_string(file).with_context(|| format!("read {}", file.display()))?;
    parse(&name, &text)
}

pub(crate) fn parse(name: &str, text: &str) -> anyhow::Result<Script> {
    let mut script = Script { name: name.to_owned(), servers: 1, mirror: false, steps: Vec::new() };
    for (line, text) in (1..).zip(text.lines()).filter(|(_, text)| !text.starts_with('#') && !text.is_empty())
    {
        parse_line(&mut script, line, text).with_context(|| format!("{name}.txt:{line}"))?;
    }
    Ok(script)
}

fn parse_line(script: &mut Script, line: usize, text: &str) -> anyhow::Result<()> {
    if let Some(servers) = text.strip_prefix("servers ") {
        let (servers, mirror) =
            servers.strip_suffix(" and a mirror").map_or((servers, false), |servers| (servers, true));
        (script.servers, script.mirror) = (servers.parse().context("a number of servers")?, mirror);
        return Ok(());
    }
    if let Some(more) = text.strip_prefix('|') {
        let last = script.steps.last_mut().context("input before a command")?;
        let LineAction::Run { input, .. } = &mut last.action else { bail!("this line does not take input") };
        input.push_str(more.strip_prefix(' ').unwrap_or(more));
        input.push('\n');
        return Ok(());
    }
    let version = text.split_once(": ").filter(|(version, _)| ["3.4", "3.5"].contains(version));
    let (only_version, text) =
        version.map_or((None, text), |(version, text)| (Some(version.to_owned()), text.trim_start()));
    script.steps.push(ScriptLine { line, only_version, action: parse_action(text)? });
    Ok(())
}

fn parse_action(text: &str) -> anyhow::Result<LineAction> {
    for (sign, mode) in [
        ("> ", CommandRunMode::Once),
        ("~> ", CommandRunMode::UntilSuccess),
        ("%> ", CommandRunMode::IgnoreNumbers),
    ] {
        if let Some(command) = text.strip_prefix(sign) {
            return Ok(LineAction::Run { mode, command: command.to_owned(), input: String::new() });
        }
    }
    let mut chars = text.chars();
    let (Some(stream), Some(sign)) = (chars.next(), chars.next()) else { bail!("`{text}` is not valid") };
    ensure!(stream.is_ascii_lowercase(), "`{stream}` cannot be the name of a stream");
    let rest = chars.as_str();
    let text = rest.strip_prefix(' ').unwrap_or(rest).to_owned();
    Ok(match sign {
        '>' => LineAction::Spawn { stream, command: text },
        '|' => LineAction::Input { stream, text },
        '?' => LineAction::Expect { stream, text },
        '^' => LineAction::Interrupt { stream },
        '.' => LineAction::Close { stream },
        _ => bail!("`{sign}` is not an action for a stream"),
    })
}

/// Splits a command into arguments. Quotes keep spaces together; escapes between `"` are not processed.
pub(crate) fn split_words(command: &str) -> anyhow::Result<Vec<String>> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    for char in command.chars() {
        match (char, quote) {
            (' ', None) => words.extend(word.take()),
            ('"' | '\'', None) => {
                quote = Some(char);
                word.get_or_insert_default();
            }
            (char, Some(open)) if char == open => quote = None,
            (char, _) => word.get_or_insert_default().push(char),
        }
    }
    ensure!(quote.is_none(), "a quote is not closed: {command}");
    words.extend(word);
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parser_reads_commands_input_and_streams() {
        let text = "# remark\nservers 3\n> txn -i\n| a\n|\n3.5: a> watch foo\na? foo\na^\n";
        let script = parse("s", text).expect("well-formed");
        assert_eq!((script.servers, script.mirror, script.steps.len()), (3, false, 4));
        let LineAction::Run { input, .. } = &script.steps[0].action else { panic!("a command") };
        assert_eq!(input, "a\n\n");
        assert_eq!(script.steps[1].only_version.as_deref(), Some("3.5"));
        assert_eq!(script.steps[2].action, LineAction::Expect { stream: 'a', text: "foo".to_owned() });
        assert!(parse("s", "nonsense").is_err() && parse("s", "| x").is_err());
        assert_eq!(split_words(r#"put a "b c" '' x"#).expect("closed"), ["put", "a", "b c", "", "x"]);
    }
}
