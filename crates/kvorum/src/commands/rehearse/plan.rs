//! Checks etcd's flags with the code that a start uses, and reads from them what a rehearsal needs.

use flags::Flag;
use flags::settings::Settings;
use lifecycle::InitialClusterSource;
use migration::rehearsal::{CheckOutcome, CheckReport, Plan, ServerTls};
use telemetry::Registry;

use super::options::Options;
use crate::commands::config::{settings_notices, validate};
use crate::commands::lockout::v2_settings;
use crate::config::{Config, bool_flag, duration_flag};

/// The prefixes of the flags with a certificate and a key, in the order in which they are tried.
const CERT_FLAG_PREFIXES: [&str; 4] = ["client-", "", "peer-client-", "peer-"];

/// The same for CAs. The file of the certificate may have its CA too.
const CA_FLAGS: [&str; 3] = ["trusted-ca-file", "peer-trusted-ca-file", "cert-file"];

/// The flags that the copy takes from etcd: limits, and for each side that has TLS its flags.
const LIMIT_FLAGS: &str = "quota-backend-bytes max-request-bytes max-txn-ops";
const CLIENT_FLAGS: &str = "cert-file key-file trusted-ca-file client-crl-file client-cert-auth auto-tls \
    client-cert-allowed-cn client-cert-allowed-hostname";
const PEER_FLAGS: &str = "peer-cert-file peer-key-file peer-trusted-ca-file peer-crl-file peer-client-cert-auth \
    peer-auto-tls peer-cert-allowed-cn peer-cert-allowed-hostname";

/// Returns the configuration, if Kvorum would start with it.
pub(super) fn check_flags(
    settings: &mut Settings,
    environment: &[(String, String)],
    report: &mut CheckReport,
) -> Option<Config> {
    let config =
        validate(settings, environment).and_then(|config| check_key_and_cert_files(&config).map(|()| config));
    match &config {
        Ok(_) => {
            report.add(
                CheckOutcome::Passed,
                "flags",
                "Kvorum accepts them, and can read the files that they name",
            );
        }
        Err(reason) => {
            report.add(CheckOutcome::Failed, "flags", &format!("Kvorum would not start: {reason}"));
        }
    }
    for (_, notice) in settings_notices(settings).into_iter().filter(|(is_warning, _)| *is_warning) {
        report.add(CheckOutcome::Warning, "flags", &notice);
    }
    config.ok()
}

/// Reads the keys of tokens, and the certificates of one side if the other generates its own.
fn check_key_and_cert_files(config: &Config) -> Result<(), String> {
    let sides = [
        (&config.client_security, &config.listen_client_urls),
        (&config.peer_security, &config.listen_peer_urls),
    ];
    for (security, urls) in sides.into_iter().filter(|(security, _)| !security.uses_auto_tls()) {
        security.server_tls(urls, &config.data_dir, &Registry::new()).map_err(|error| error.to_string())?;
    }
    crate::config::tokens::token_provider(config).map(drop).map_err(|error| error.to_string())
}

/// `config` is missing if Kvorum would not start. The data is then checked all the same.
pub(super) fn read_plan(options: Options, settings: &Settings, config: Option<Config>) -> Plan {
    let path = |flag: &str| settings.path_value(flag);
    let pair = |prefix| path(&format!("{prefix}cert-file")).zip(path(&format!("{prefix}key-file")));
    // The default of the advertised URLs could be another etcd on this machine.
    let advertised = Some("advertise-client-urls")
        .filter(|name| Flag::named(name).is_some_and(|flag| settings.value(name) != flag.default));
    let url_flags = ["listen-client-urls"].into_iter().chain(advertised);

    let mut plan = Plan {
        scratch_dir: options.scratch_dir,
        endpoint: options.endpoint,
        cacert: options.cacert,
        pair: options.pair,
        credentials: options.credentials,
        name: settings.value("name").into(),
        data_dir: flags::precedence::data_dir(settings),
        wal_dir: path("wal-dir"),
        client_urls: url_flags.map(|flag| settings.value(flag).to_owned()).collect(),
        etcd_cacerts: CA_FLAGS.into_iter().filter_map(path).collect(),
        etcd_pairs: CERT_FLAG_PREFIXES.into_iter().filter_map(pair).collect(),
        client_port_tls: server_tls(settings, ""),
        peer_port_tls: server_tls(settings, "peer-"),
        force_new_cluster: bool_flag(settings, "force-new-cluster"),
        quota_bytes: crate::config::storage::backend_quota_bytes(settings),
        v2: v2_settings(settings),
        election_timeout: duration_flag(settings, "election-timeout"),
        trial_flags: trial_flags(settings),
        ..Plan::default()
    };
    if let Some(config) = config {
        plan.advertise_peer_urls.clone_from(&config.advertise_peer_urls);
        plan.peer_tls = Some(Box::new(move |scratch| {
            let domain = match &config.startup.params.source {
                InitialClusterSource::Srv { domain, .. } => Some(domain.clone()),
                _ => None,
            };
            let tls =
                config.peer_security.client_tls(&config.listen_peer_urls, scratch, domain, &Registry::new());
            tls.map_err(|error| error.to_string())
        }));
    }
    plan
}

fn server_tls(settings: &Settings, prefix: &str) -> ServerTls {
    match settings.path_value(&format!("{prefix}cert-file")) {
        Some(_) => ServerTls::Files,
        None if bool_flag(settings, &format!("{prefix}auto-tls")) => ServerTls::Auto,
        None => ServerTls::Off,
    }
}

fn trial_flags(settings: &Settings) -> Vec<String> {
    let with_tls = |prefix, names| if server_tls(settings, prefix) == ServerTls::Off { "" } else { names };
    let names = [LIMIT_FLAGS, with_tls("", CLIENT_FLAGS), with_tls("peer-", PEER_FLAGS)];
    let flags = names.into_iter().flat_map(str::split_whitespace).filter_map(Flag::named);
    let inherited = flags.filter(|flag| settings.value(flag.name) != flag.default).map(|flag| {
        let (name, value) = (flag.name, settings.value(flag.name));
        match std::path::absolute(value) {
            Ok(path) if name.ends_with("-file") => format!("--{name}={}", path.display()),
            _ => format!("--{name}={value}"),
        }
    });
    inherited.collect()
}
