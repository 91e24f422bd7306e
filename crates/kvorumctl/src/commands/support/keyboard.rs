//! Waits for the key `q` on a terminal, without Enter.

use std::io::{self, Read as _};

use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetpgrp, tcsetattr,
};
use tokio::sync::oneshot;

/// The settings of the terminal before. They are restored when this is dropped.
struct RawModeGuard(Termios);

impl RawModeGuard {
    /// `None` without a terminal, and in the background, where reading from it would stop the process.
    fn enable() -> Option<Self> {
        tcgetpgrp(io::stdin()).ok().filter(|group| *group == rustix::process::getpgrp())?;
        let before = tcgetattr(io::stdin()).ok()?;
        let mut wanted = before.clone();
        wanted.local_modes -= LocalModes::ICANON | LocalModes::ECHO;
        wanted.special_codes[SpecialCodeIndex::VMIN] = 1;
        tcsetattr(io::stdin(), OptionalActions::Now, &wanted).ok()?;
        Some(Self(before))
    }
}

impl Drop for RawModeGuard {
    fn drop(&mut self) {
        // This fails only if the terminal is gone.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}

/// Never completes without a terminal.
pub(crate) async fn wait_for_quit() {
    let Some(_unbuffered) = RawModeGuard::enable() else { return std::future::pending().await };
    let (sender, pressed) = oneshot::channel::<()>();
    std::thread::spawn(move || {
        io::stdin().lock().bytes().map_while(Result::ok).find(|key| key.eq_ignore_ascii_case(&b'q'));
        drop(sender);
    });
    drop(pressed.await);
}
