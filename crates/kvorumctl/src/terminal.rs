//! Changes the settings of a terminal for a while.

use std::io;
use std::os::fd::AsFd;

use rustix::termios::{OptionalActions, Termios, tcgetattr, tcsetattr};

/// Restores the earlier settings when it is dropped.
pub(crate) struct TerminalGuard<Fd: AsFd> {
    terminal: Fd,
    before: Termios,
}

impl<Fd: AsFd> TerminalGuard<Fd> {
    /// What was typed before stays in the input.
    pub(crate) fn change(terminal: Fd, edit: impl FnOnce(&mut Termios)) -> io::Result<Self> {
        let before = tcgetattr(&terminal)?;
        let mut wanted = before.clone();
        edit(&mut wanted);
        tcsetattr(&terminal, OptionalActions::Now, &wanted)?;
        Ok(Self { terminal, before })
    }
}

impl<Fd: AsFd> Drop for TerminalGuard<Fd> {
    fn drop(&mut self) {
        // This fails only if the terminal is gone.
        let _ = tcsetattr(&self.terminal, OptionalActions::Now, &self.before);
    }
}
