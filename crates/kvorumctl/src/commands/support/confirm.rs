//! Questions that the user must answer with yes.

use std::io;

use crate::output::{eprint_line, eprint_text};

/// Asks on stderr, and reads the answer from stdin, which need not be a terminal. No answer means no.
pub(crate) async fn ask(question: &str) -> bool {
    eprint_text(&format!("{question} [yes/no] "));
    // On another thread, so that a signal can end the command meanwhile.
    let answer = tokio::task::spawn_blocking(|| io::stdin().lines().next()?.ok()).await;
    let Ok(Some(answer)) = answer else {
        eprint_line("");
        return false;
    };
    is_yes(&answer)
}

pub(crate) fn is_yes(answer: &str) -> bool {
    ["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str())
}
