//! `kvorum config show` and `kvorum config check`: print the settings of a member, and check them.
//!
//! They read the same arguments, variables and file as a member, and start nothing. `check` also reads the files
//! that they name and the data directory, and lists the backups of a member without data.

use std::error::Error;
use std::fmt::Write as _;

use flags::parse::{ParsedArgs, parse};
use flags::quotes::with_quoted_values;
use flags::settings::{Notice, Origin, Settings};
use flags::{Effect, Flag};

use super::lockout;
use crate::config::Config;
use crate::config::tls::{Acceptor, UnenforcedRuleError};
use crate::proxy::v2::ProcessRole;
use crate::runtime::listener_plan::ListenerPlan;
use crate::runtime::{preflight, root_password};

/// The usage.
const USAGE: &str = "usage: kvorum config show [--origin] [flags of a member]\n       kvorum config check [flags of a member]\n";

/// The result of a subcommand.
#[derive(Debug, PartialEq, Eq)]
pub struct CommandOutput {
    /// The text for standard output.
    pub text: String,
    /// The text for standard error.
    pub complaint: String,
    /// The exit status.
    pub status: u8,
}

impl CommandOutput {
    fn error(status: u8, complaint: impl std::fmt::Display) -> Self {
        Self { text: String::new(), complaint: format!("{complaint}\n"), status }
    }
}

/// Runs the subcommand with the arguments after `config`.
pub fn run(words: &[String], environment: &[(String, String)]) -> CommandOutput {
    let (verb, words) = match words.split_first() {
        Some((verb, words)) if verb == "show" || verb == "check" => (verb.as_str(), words),
        Some((flag, _)) if matches!(parse([flag.clone()], []), Ok(ParsedArgs::Help)) => ("show", words),
        _ => return CommandOutput { text: String::new(), complaint: USAGE.to_owned(), status: 2 },
    };
    let is_origin = |word: &&String| verb == "show" && (*word == "--origin" || *word == "-origin");
    let with_origin = words.iter().any(|word| is_origin(&word));
    let words: Vec<String> = words.iter().filter(|word| !is_origin(word)).cloned().collect();
    let mut settings = match parse(words, environment.iter().cloned()) {
        Ok(ParsedArgs::Run(settings)) => settings,
        Ok(ParsedArgs::Help | ParsedArgs::Version) => {
            return CommandOutput { text: USAGE.to_owned(), complaint: String::new(), status: 0 };
        }
        Err(refused) => return CommandOutput::error(2, refused),
    };
    if let Err(refused) = settings.read_file() {
        return CommandOutput::error(1, refused);
    }
    if verb == "show" {
        return CommandOutput {
            text: format_effective_settings(&settings, with_origin),
            complaint: String::new(),
            status: 0,
        };
    }
    let result = validate(&mut settings, environment).and_then(|config| {
        Ok((preflight::check_backups(&config).map_err(|refused| refused.to_string())?, config))
    });
    // Also with invalid settings, because the scripts start a member that does not serve all the same.
    let text = lockout::notice_line(&settings).unwrap_or_default();
    match result {
        Ok((warning, config)) => {
            let warning = warning.map_or_default(|warning| format!("warning: {warning}\n"));
            let text = text + &warning + &valid_config_text(&config, &settings);
            CommandOutput { text, complaint: String::new(), status: 0 }
        }
        Err(refused) => CommandOutput { text, ..CommandOutput::error(1, refused) },
    }
}

/// Makes the checks of a start that need no port and no other member. Changes nothing.
pub(super) fn validate(settings: &mut Settings, environment: &[(String, String)]) -> Result<Config, String> {
    let (role, config) =
        read_role_and_config(settings, environment).map_err(|refused| refused.to_string())?;
    let check = || {
        preflight::check_files(&config)?;
        if matches!(role, ProcessRole::Proxy(_)) {
            ListenerPlan::of_v2_proxy(&config).check_overlaps()?;
        } else {
            ListenerPlan::of_member(&config).check_overlaps()?;
            preflight::check_data_dir(&config)?;
            preflight::check_backup_dirs(&config)?;
        }
        Ok::<_, Box<dyn Error>>(())
    };
    check().map_err(|refused| with_quoted_values(refused, &settings.quoted_values()))?;
    Ok(config)
}

/// What a start makes of the settings.
pub(super) fn read_role_and_config(
    settings: &mut Settings,
    environment: &[(String, String)],
) -> Result<(ProcessRole, Config), Box<dyn Error>> {
    settings.check_paths()?;
    let role = ProcessRole::choose(settings)?;
    let config = Config::load(settings, environment).and_then(|config| {
        check_certificate_rules(&role, &config)?;
        Ok(config)
    });
    Ok((role, config.map_err(|refused| with_quoted_values(refused, &settings.quoted_values()))?))
}

fn check_certificate_rules(role: &ProcessRole, config: &Config) -> Result<(), UnenforcedRuleError> {
    // A metrics URL without TLS serves no keys, and kubeadm always has one for its probes.
    let metrics = config.listen_metrics_urls.iter().filter(|url| url.scheme().is_tls());
    let clients = config.listen_client_urls.iter().chain(&config.listen_client_http_urls);
    let listened: Vec<_> = clients.chain(metrics).cloned().collect();
    if let ProcessRole::Proxy(_) = role {
        return config.client_security.check_rules_apply(&listened, Acceptor::V2Proxy);
    }
    config.client_security.check_rules_apply(&listened, Acceptor::Member)?;
    config.peer_security.check_rules_apply(&config.listen_peer_urls, Acceptor::Member)
}

/// All effective settings, in the format of a configuration file, optionally with the source of each value.
fn format_effective_settings(settings: &Settings, with_origin: bool) -> String {
    let mut text = String::new();
    for flag in
        Flag::all().filter(|flag| matches!(flag.effect, Effect::Honoured) && flag.name != "config-file")
    {
        let value = settings.value(flag.name);
        let value = if flag.is_secret() && !value.is_empty() { "(not shown)" } else { value };
        // JSON strings are valid in YAML.
        let value = serde_json::Value::from(value);
        let line = format!("{}: {value}", flag.name);
        let _ = if with_origin {
            writeln!(text, "{line:<60} # {}", settings.origin(flag.name))
        } else {
            writeln!(text, "{line}")
        };
    }
    text
}

/// What is remarkable about the settings, and whether each is a warning.
pub(super) fn settings_notices(settings: &Settings) -> Vec<(bool, String)> {
    let text = |notice: &Notice| match notice {
        Notice::VariableUsed { .. } => None,
        Notice::VariableUnknown { name } => {
            Some((true, format!("the environment variable {name} is not a setting")))
        }
        Notice::Overruled { name, loser, winner } => {
            Some((true, format!("--{name}: {winner} overrides {loser}")))
        }
        Notice::FlagIgnored { name, reason } => Some((true, format!("--{name} has no effect: {reason}"))),
        Notice::FlagForgotten { name } => Some((true, format!("--{name} is no longer supported"))),
        Notice::OlderName { name, newer } => Some((false, format!("--{name} is the old name of --{newer}"))),
    };
    let quoted = settings.quoted_values().into_iter().map(|warning| (true, warning.to_string()));
    settings.notices.iter().filter_map(text).chain(quoted).collect()
}

fn valid_config_text(config: &Config, settings: &Settings) -> String {
    let mut text = String::new();
    let warnings = [config.peer_port_warning(), config.compaction_warning()];
    let warnings = warnings.into_iter().flatten().map(|warning| (true, warning.to_owned()));
    let ignored = config.startup.ignored_settings.clone().map(|warning| (true, warning));
    let password =
        [root_password::check_file(config).ok().flatten(), root_password::closed_api_warning(config)];
    let warnings = warnings.chain(password.into_iter().flatten().map(|warning| (true, warning)));
    let warnings = warnings.chain(config.wildcard_warnings().map(|warning| (true, warning.to_string())));
    let listeners = ListenerPlan::of_member(config);
    let backups = preflight::check_backup_dirs(config).ok().flatten().map(|error| error.to_string());
    let warnings = warnings.chain(listeners.socket_warnings().chain(backups).map(|warning| (true, warning)));
    let hosts = config.client_security.missing_hosts(&config.advertise_client_urls);
    let hosts = hosts.chain(config.peer_security.missing_hosts(&config.advertise_peer_urls));
    for (is_warning, notice) in
        hosts.map(|warning| (true, warning)).chain(warnings).chain(ignored).chain(settings_notices(settings))
    {
        let _ = writeln!(text, "{}: {notice}", if is_warning { "warning" } else { "note" });
    }
    let set = Flag::all().filter(|flag| *settings.origin(flag.name) != Origin::Default).count();
    let folder = config.data_dir.display();
    let _ = writeln!(
        text,
        "the configuration of {} is valid: {set} settings, data directory {folder}",
        config.server.cluster.name
    );
    text
}
