//! Waits for the key `q` on a terminal, without Enter.

use std::io::{self, Read as _};

use rustix::termios::{LocalModes, SpecialCodeIndex, tcgetpgrp};
use tokio::sync::oneshot;

use crate::terminal::TerminalGuard;

/// `None` without a terminal, and in the background, where reading from it would stop the process.
fn enable_raw_mode() -> Option<TerminalGuard<io::Stdin>> {
    tcgetpgrp(io::stdin()).ok().filter(|group| *group == rustix::process::getpgrp())?;
    let guard = TerminalGuard::change(io::stdin(), |settings| {
        settings.local_modes -= LocalModes::ICANON | LocalModes::ECHO;
        settings.special_codes[SpecialCodeIndex::VMIN] = 1;
    });
    guard.ok()
}

/// Never completes without a terminal.
pub(crate) async fn wait_for_quit() {
    let Some(_unbuffered) = enable_raw_mode() else { return std::future::pending().await };
    let (sender, pressed) = oneshot::channel::<()>();
    std::thread::spawn(move || {
        io::stdin().lock().bytes().map_while(Result::ok).find(|key| key.eq_ignore_ascii_case(&b'q'));
        drop(sender);
    });
    drop(pressed.await);
}
