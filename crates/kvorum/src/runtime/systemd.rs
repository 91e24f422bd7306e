//! Notifies the service manager with systemd's `Type=notify` protocol: when the member serves, what it waits for, when
//! it stops, and regularly that it is alive.
//!
//! The crate `sd-notify` is not used: its send blocks while the manager does not read, and it knows no abstract sockets.
//!
//! INVARIANT: a failed notification does not affect the member.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use tracing::error;

/// The service manager, if there is one.
#[derive(Clone, Debug, Default)]
pub struct Manager {
    socket: Option<String>,
    /// The watchdog interval: the manager expects a message at least this often.
    watchdog: Option<Duration>,
}

impl Manager {
    /// Reads the environment variables: `$NOTIFY_SOCKET`, where a leading `@` means an abstract socket, and
    /// `$WATCHDOG_USEC`, if it is meant for this process.
    pub fn from_env(environment: &[(String, String)]) -> Self {
        let value = |name: &str| {
            let found = environment.iter().find(|(known, _)| known == name).map(|(_, value)| value.clone());
            found.filter(|value| !value.is_empty())
        };
        let socket = value("NOTIFY_SOCKET");
        let is_for_us = value("WATCHDOG_PID").is_none_or(|pid| pid == std::process::id().to_string());
        let micros = value("WATCHDOG_USEC").and_then(|micros| micros.parse().ok());
        let watchdog = micros.filter(|micros| is_for_us && *micros > 0).map(Duration::from_micros);
        Self { watchdog: watchdog.filter(|_| socket.is_some()), socket }
    }

    /// The interval for [`Self::ping_watchdog`]: half of the watchdog interval.
    pub fn ping_interval(&self) -> Option<Duration> {
        self.watchdog.map(|watchdog| watchdog / 2)
    }

    /// Sets the status text that `systemctl status` shows.
    pub fn notify_status(&self, text: &str) {
        self.notify(&format!("STATUS={text}"));
    }

    /// Keeps the time limit for the start from expiring. Never returns.
    pub(crate) async fn extend_start_timeout(&self) {
        const EXTENSION: Duration = Duration::from_secs(90);
        loop {
            self.notify(&format!("EXTEND_TIMEOUT_USEC={}", EXTENSION.as_micros()));
            tokio::time::sleep(EXTENSION / 9).await;
        }
    }

    /// Reports that the member serves.
    pub fn notify_ready(&self, text: &str) {
        self.notify(&format!("READY=1\nSTATUS={text}"));
    }

    /// Reports that the member stops.
    pub fn notify_stopping(&self, text: &str) {
        self.notify(&format!("STOPPING=1\nSTATUS={text}"));
    }

    /// Reports that the process is alive.
    pub fn ping_watchdog(&self) {
        self.notify("WATCHDOG=1");
    }

    fn notify(&self, message: &str) {
        if let Some(path) = &self.socket
            && let Err(error) = send_notification(path, message)
        {
            error!(%error, path, "cannot send {message:?} to the service manager");
        }
    }
}

fn send_notification(path: &str, message: &str) -> io::Result<()> {
    let address = match path.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(path)?,
    };
    let socket = UnixDatagram::unbound()?;
    // A manager that does not read must not block the member.
    socket.set_nonblocking(true)?;
    socket.send_to_addr(message.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manager_with_env(pairs: &[(&str, &str)]) -> Manager {
        let pairs: Vec<_> = pairs.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
        Manager::from_env(&pairs)
    }

    #[test]
    fn path_and_abstract_sockets_receive_notifications() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let path = folder.path().join("notify").display().to_string();
        let abstract_path = format!("@kvorum-test-{}", std::process::id());
        let name = SocketAddr::from_abstract_name(&abstract_path[1..]).expect("a short name");
        let sockets = [
            (path.clone(), UnixDatagram::bind(&path).expect("bound")),
            (abstract_path.clone(), UnixDatagram::bind_addr(&name).expect("bound")),
        ];
        for (path, socket) in sockets {
            let manager = manager_with_env(&[("NOTIFY_SOCKET", &path)]);
            for (act, expect) in [
                (Manager::notify_ready as fn(&Manager, &str), "READY=1\nSTATUS=x"),
                (Manager::notify_status, "STATUS=x"),
                (Manager::notify_stopping, "STOPPING=1\nSTATUS=x"),
                (|manager, _| manager.ping_watchdog(), "WATCHDOG=1"),
            ] {
                act(&manager, "x");
                let mut heard = [0; 64];
                let length = socket.recv(&mut heard).expect("a message");
                assert_eq!(&heard[..length], expect.as_bytes());
            }
        }
        assert!(send_notification("/nowhere/notify", "x").is_err());
        manager_with_env(&[("NOTIFY_SOCKET", "/nowhere/notify")]).ping_watchdog();
        manager_with_env(&[]).ping_watchdog();
    }

    #[test]
    fn watchdog_applies_only_to_the_named_pid() {
        let own = std::process::id().to_string();
        let socket = ("NOTIFY_SOCKET", "/x");
        for (pairs, expect_ms) in [
            (vec![socket, ("WATCHDOG_USEC", "30000000"), ("WATCHDOG_PID", own.as_str())], Some(15_000)),
            (vec![socket, ("WATCHDOG_USEC", "30000000")], Some(15_000)),
            (vec![socket, ("WATCHDOG_USEC", "30000000"), ("WATCHDOG_PID", "1")], None),
            (vec![socket, ("WATCHDOG_USEC", "0")], None),
            (vec![("WATCHDOG_USEC", "30000000")], None),
            (vec![socket], None),
        ] {
            assert_eq!(
                manager_with_env(&pairs).ping_interval().map(|interval| interval.as_millis()),
                expect_ms,
                "{pairs:?}"
            );
        }
    }
}
