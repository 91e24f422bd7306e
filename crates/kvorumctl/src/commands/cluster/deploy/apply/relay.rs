//! The connection to `docker/cluster/relay.sh`, which has the user's ssh, Docker and terminal. It reads this program's standard
//! output, and writes its standard input. One request runs at a time, so that the prompts of ssh do not mix.

use std::io::{self, BufRead as _};

use crate::commands::support::confirm::is_yes;
use crate::error::{CliError, CliResult, exit};
use crate::output::print;

/// It begins each field of a request, and the last line of a reply.
const MARK: char = '\x1f';
/// What follows it in a line of a reply is from standard error.
const ERROR_MARK: char = '\x1e';
/// Far more than a step prints. The rest of a longer output is dropped.
const REPLY_BYTES_MAX: usize = 1 << 20;

pub(super) struct Reply {
    pub(super) status: u8,
    /// Standard output.
    pub(super) output: String,
    /// Standard error. It is private, so that it can only be shown: ssh, sudo, bash and Docker write their warnings there.
    errors: String,
}

impl Reply {
    /// `None` if the lines end before the reply.
    fn read(lines: impl Iterator<Item = Vec<u8>>) -> Option<Self> {
        let (mut output, mut errors) = (String::new(), String::new());
        for line in lines {
            let line = String::from_utf8_lossy(&line);
            if let Some(status) = line.strip_prefix(MARK).and_then(|status| status.parse().ok()) {
                return Some(Self { status, output: output.trim().into(), errors: errors.trim().into() });
            }
            match line.split_once(ERROR_MARK) {
                None => push_line(&mut output, &line),
                Some(("", error)) => push_line(&mut errors, error),
                Some((unterminated, error)) => {
                    push_line(&mut output, unterminated);
                    push_line(&mut errors, error);
                }
            }
        }
        None
    }

    /// Both outputs, for the operator.
    pub(super) fn report(&self) -> String {
        format!("{}\n{}", self.output, self.errors).trim().to_owned()
    }

    /// The standard output, or a text that explains the failure.
    pub(super) fn into_result(self) -> Result<String, String> {
        if self.status == 0 { Ok(self.output) } else { self.into_report() }
    }

    /// Like [`Self::into_result`], for a step whose output is only shown.
    pub(super) fn into_report(self) -> Result<String, String> {
        match (self.status, self.report()) {
            (0, report) => Ok(report),
            (status, report) if report.is_empty() => Err(format!("exit status {status}")),
            (_, report) => Err(report),
        }
    }
}

fn push_line(text: &mut String, line: &str) {
    if text.len() < REPLY_BYTES_MAX {
        text.extend(line.chars().filter(|char| !char.is_control() || *char == '\t').chain(['\n']));
    }
}

pub(super) fn request(fields: &[&str]) -> Result<Reply, CliError> {
    if let Some(field) = fields.iter().find(|field| field.contains(['\n', MARK])) {
        return Err(CliError::bad_arguments(format!(
            "{field:?} has a line break or another control character"
        )));
    }
    let line: String = fields.iter().flat_map(|field| [MARK].into_iter().chain(field.chars())).collect();
    print((line + "\n").as_bytes())?;
    let reply = Reply::read(io::stdin().lock().split(b'\n').map_while(Result::ok));
    // Without a reply, the script was killed.
    reply.ok_or_else(|| CliError::silent(exit::INTERRUPTED))
}

/// Shows lines to the operator.
pub(super) fn say(text: &str) -> CliResult {
    print((text.replace(|char: char| char.is_control() && char != '\n', " ") + "\n").as_bytes())
}

pub(super) fn confirm(question: &str) -> Result<bool, CliError> {
    let answer = request(&["ask", &format!("{} [y/N] ", question.replace(char::is_control, " "))])?.output;
    Ok(is_yes(&answer))
}

/// Returns when the script has shown all lines, so that an error on standard error comes after them. Fails if the script has ended.
pub(super) fn flush() -> CliResult {
    request(&["flush"]).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Option<Reply> {
        Reply::read(text.lines().map(Vec::from))
    }

    #[test]
    fn standard_error_is_shown_but_is_no_part_of_the_output() {
        let reply = |status: u8| {
            read(&format!("\x1ebusy\nfact 1\nfact 2\x1ewarning\n\n\x1f{status}\nnext reply"))
                .expect("a reply")
        };
        let report = "fact 1\nfact 2\nbusy\nwarning".to_owned();
        assert_eq!(reply(0).into_result(), Ok("fact 1\nfact 2".to_owned()));
        assert_eq!(reply(0).into_report(), Ok(report.clone()));
        assert_eq!(reply(1).into_result(), Err(report));
        assert!(read("fact\n\x1e\x1f0").is_none());
    }
}
