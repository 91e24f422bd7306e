//! Reloads the configuration on SIGHUP, and reports the changes that need a restart.
//!
//! Certificates, keys and CRLs are not included, because they are reloaded automatically when their files change.

use flags::parse::{ParsedArgs, parse};
use flags::settings::Settings;
use flags::{Effect, Flag};
use telemetry::{Log, LogLevel};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tracing::{error, info, warn};

use crate::commands::process::Invocation;
use crate::config::Config;

/// Flags that take effect without a restart.
const RELOADABLE_FLAGS: [&str; 2] = ["log-level", "debug"];

/// Waits for SIGHUP forever. `invocation` is the input of the process, and `known` are the current settings.
/// `log_level` gets each level that takes effect.
pub(crate) async fn reload_on_sighup(
    invocation: Invocation,
    mut known: Settings,
    log: Log,
    log_level: watch::Sender<Option<String>>,
) {
    let mut hangup = match signal(SignalKind::hangup()) {
        Ok(hangup) => hangup,
        Err(error) => return error!(%error, "cannot handle SIGHUP; the configuration will not be reloaded"),
    };
    while hangup.recv().await.is_some() {
        info!("received SIGHUP; reloading the configuration");
        if let Err(error) = log.reopen() {
            error!(%error, "cannot reopen the log files");
        }
        match read_config(&invocation) {
            Ok((settings, config)) => {
                log.set_level(config.log.level);
                let level =
                    if config.log.level == LogLevel::Debug { "debug" } else { settings.value("log-level") };
                log_level.send_replace(Some(level.to_owned()));
                log_changes(&known, &settings);
                known = settings;
            }
            Err(reason) => {
                error!(error = reason, "the configuration is invalid; keeping the current one");
            }
        }
    }
}

fn read_config(invocation: &Invocation) -> Result<(Settings, Config), String> {
    let parsed = parse(invocation.arguments.iter().cloned(), invocation.environment.iter().cloned());
    let ParsedArgs::Run(mut settings) = parsed.map_err(|error| error.to_string())? else {
        return Err("the command line does not start a member".to_owned());
    };
    settings.read_file().map_err(|error| error.to_string())?;
    settings.check_paths()?;
    crate::proxy::v2::ProcessRole::choose(&mut settings).map_err(|error| error.to_string())?;
    let config = Config::read(&settings).map_err(|error| error.to_string())?;
    Ok((settings, config))
}

/// Logs which settings have changed, and whether they need a restart.
fn log_changes(known: &Settings, now: &Settings) {
    let changed = |flag: &&Flag| {
        matches!(flag.effect, Effect::Honoured) && known.value(flag.name) != now.value(flag.name)
    };
    let mut any = false;
    for flag in Flag::all().filter(changed) {
        any = true;
        let (old, new) = (known.value(flag.name), now.value(flag.name));
        if RELOADABLE_FLAGS.contains(&flag.name) {
            info!({ "flag-name" } = flag.name, old, new, "a setting has changed");
        } else {
            warn!(
                { "flag-name" } = flag.name,
                old, new, "a setting has changed; restart the member to apply it"
            );
        }
    }
    if !any {
        info!("no setting has changed in --config-file; changed environment variables need a restart");
    }
}
