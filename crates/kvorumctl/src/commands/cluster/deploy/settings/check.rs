//! Refuses the settings, variables and additions to the Compose file that would not do what they say.
//!
//! INVARIANT: each refusal names its line. What depends on a machine or on the member's version is left to `config check`,
//! which runs there before a member stops.

use std::path::{Component, Path};

use flags::values::{check_flag_value, describe_kind, parse_signed_bytes};
use flags::{Effect, Flag, Kind};
use serde_norway::Value;

use super::super::description::{Description, Platform, unknown_key};
use super::{DIR_SETTINGS, given, log_files, names, other_dirs, variables};

/// The flags that follow from the rest of the description, or that would damage a cluster at every start.
const RESERVED: [&str; 22] = [
    "name",
    "advertise-client-urls",
    "initial-advertise-peer-urls",
    "listen-client-urls",
    "listen-peer-urls",
    "listen-metrics-urls",
    "initial-cluster",
    "initial-cluster-state",
    "initial-cluster-token",
    "initial-root-password-file",
    "cert-file",
    "key-file",
    "auto-tls",
    "peer-cert-file",
    "peer-key-file",
    "peer-auto-tls",
    "peer-trusted-ca-file",
    "peer-client-cert-auth",
    "peer-cert-allowed-cn",
    "self-signed-cert-validity",
    "config-file",
    "force-new-cluster",
];
/// The members come from the description, and none is a proxy.
const RESERVED_PREFIXES: [&str; 2] = ["discovery", "proxy"];

/// A smaller quota is a number whose unit was forgotten, and would stop all writes.
const QUOTA_BYTES_MIN: i64 = 1 << 20;

/// The unit's `ProtectHome` and `PrivateTmp` hide these from the member.
const HIDDEN_DIRS: [&str; 6] = ["/home", "/root", "/run/user", "/var/run/user", "/tmp", "/var/tmp"];
/// The member must own the directory of a log file, and cannot be given one of these.
const SYSTEM_DIRS: [&str; 7] = ["/", "/etc", "/run", "/usr", "/var", "/var/lib", "/var/log"];
/// The variables whose names end like this have a path, such as `AWS_CA_BUNDLE` and `SSL_CERT_DIR`.
const PATH_VARIABLE_ENDINGS: [&str; 5] = ["_FILE", "_DIR", "_BUNDLE", "_CERTIFICATE", "_CLIENT_KEY"];
/// Members of a build for tests read these.
const FAULT_VARIABLES: [&str; 2] = ["KVORUM_FAILPOINT", "KVORUM_FAULT"];

/// Checks each line below `settings`, and replaces the old names of flags by the current ones.
pub(in super::super) fn parse(lines: &[(String, String)]) -> Result<Vec<(String, String)>, String> {
    let mut settings: Vec<(String, String)> = Vec::new();
    for (name, value) in lines {
        let flag = check_setting(name, value)?;
        match settings.iter_mut().find(|(other, _)| other == flag.name) {
            None => settings.push((flag.name.to_owned(), value.clone())),
            Some((_, other)) if other.is_empty() => other.clone_from(value),
            Some((_, other)) if value.is_empty() || *other == *value => {}
            Some(_) => {
                let is_old = |other: &&str| {
                    *other != flag.name && current_flag(other).is_some_and(|it| it.name == flag.name)
                };
                let old = lines.iter().map(|(other, _)| other.as_str()).find(is_old).unwrap_or(name);
                return Err(format!("{old:?} is an old name of {:?}. Set only the new one", flag.name));
            }
        }
    }
    Ok(settings)
}

/// Checks what depends on several parts of the description.
pub(in super::super) fn check(description: &Description) -> Result<(), String> {
    for (name, value) in &description.environment {
        check_variable(description, name, value)?;
    }
    check_compose(description)?;
    check_written_paths(description)?;
    if description.platform == Platform::Systemd {
        paths(description).into_iter().try_for_each(|(name, path)| check_visible_in_unit(name, path))?;
    }
    Ok(())
}

fn current_flag(name: &str) -> Option<&'static Flag> {
    let flag = Flag::named(name)?;
    if let Effect::Older(newer) = flag.effect { Flag::named(newer) } else { Some(flag) }
}

fn is_reserved(flag: &Flag) -> bool {
    RESERVED.contains(&flag.name) || RESERVED_PREFIXES.iter().any(|prefix| flag.name.starts_with(prefix))
}

fn check_setting(name: &str, value: &str) -> Result<&'static Flag, String> {
    let flag = current_flag(name).ok_or_else(|| unknown_key(name, names()))?;
    if is_reserved(flag) {
        return Err(format!("{name:?} cannot be set, because the folders and their script decide it"));
    }
    if let Effect::Ignored(reason) | Effect::Refused(reason) = flag.effect {
        return Err(format!("{name:?} has no effect in Kvorum: {reason}. Remove the line"));
    }
    if value.is_empty() {
        return Ok(flag);
    }
    check_flag_value(flag, value).map_err(|reason| {
        format!("invalid value {value:?} for {name}: {reason}; expected {}", describe_kind(flag.kind))
    })?;
    if flag.name == "quota-backend-bytes"
        && parse_signed_bytes(value).is_some_and(|bytes| (1..QUOTA_BYTES_MIN).contains(&bytes))
    {
        return Err(format!(
            "{name}: {value} is less than 1 MiB. Write the size with its unit, such as 8GiB"
        ));
    }
    Ok(flag)
}

fn check_variable(description: &Description, name: &str, value: &str) -> Result<(), String> {
    let is_name = name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    let word = name.to_ascii_lowercase().replace('_', "-");
    let prefixes = ["etcd-", "kvorum-default-", "kvorum-"];
    let flag = prefixes.into_iter().find_map(|prefix| word.strip_prefix(prefix));
    // Other programs have variables such as DEBUG and NAME.
    let is_bare_flag = word.contains('-') && Flag::named(&word).is_some();
    let advice = match flag.or(is_bare_flag.then_some(word.as_str())) {
        _ if FAULT_VARIABLES.contains(&name) || is_effective_default(description, name, value) => {
            return Ok(());
        }
        Some(key @ ("image" | "bind-address")) => format!("Set the key {key:?} instead"),
        Some(flag) => match current_flag(flag) {
            Some(flag) if is_reserved(flag) => {
                "The folders decide this setting, so it cannot be set below \"settings\" either".to_owned()
            }
            Some(flag) => format!("Write it as {:?} below \"settings\"", flag.name),
            None => "Write settings of the members as flags below \"settings\"".to_owned(),
        },
        None if word == "daemon-args" => "Write its flags below \"settings\"".to_owned(),
        None if word.starts_with("compose-")
            || ["prometheus-image", "grafana-image"].contains(&word.as_str()) =>
        {
            "Compose does not read it either. Write additions to the Compose file below \"compose\""
                .to_owned()
        }
        None if word.starts_with("etcdctl-") || word.starts_with("kvorumctl-") => {
            "It is a variable of the client, so export it in your shell".to_owned()
        }
        None if is_name => return Ok(()),
        None => return Err(format!("environment: {name:?} is not the name of a variable")),
    };
    Err(format!("{name} cannot be set as a variable of the members. {advice}"))
}

/// Whether it is a package's default that the member reads, that nothing overrides, and that the scripts need not know.
fn is_effective_default(description: &Description, name: &str, value: &str) -> bool {
    let Some(rest) = name.strip_prefix("KVORUM_DEFAULT_") else { return false };
    check_setting(&rest.to_ascii_lowercase().replace('_', "-"), value).is_ok_and(|flag| {
        let variable = flag.env_var_name();
        let is_overridden = description
            .members
            .iter()
            .any(|member| variables(description, member, "").contains_key(&variable));
        variable == format!("ETCD_{rest}") && !is_overridden && !matches!(flag.kind, Kind::Path | Kind::Paths)
    })
}

fn check_compose(description: &Description) -> Result<(), String> {
    let mut file = Value::Mapping(description.compose.clone());
    file.apply_merge().map_err(|error| format!("compose: {error}"))?;
    let member = &file["services"]["member"];
    let refuse = |key: &str, result: &str| Err(format!("the member's {key} below \"compose\" {result}"));
    let replaces_all = |value: &Value| matches!(value, Value::Tagged(_));
    if replaces_all(member) || replaces_all(&member["environment"]) {
        return refuse("environment", "would replace all its settings. Remove the tag, such as !override");
    }
    if !member["image"].is_null() {
        return refuse("image", "would override \"image\", so name it only there");
    }
    if !member["command"].is_null() {
        return refuse(
            "command",
            "would be lost in each check and restore. Write its flags below \"settings\"",
        );
    }
    let environment = &member["environment"];
    let mapped = environment.as_mapping().into_iter().flatten();
    let mapped =
        mapped.filter_map(|(name, value)| Some((name.as_str()?, value.as_str().unwrap_or_default())));
    let listed = environment.as_sequence().into_iter().flatten().filter_map(Value::as_str);
    for (name, value) in mapped.chain(listed.map(|item| item.split_once('=').unwrap_or((item, "")))) {
        check_variable(description, name, value).map_err(|reason| format!("compose: {reason}"))?;
        if description.environment.iter().any(|(other, _)| other == name) {
            return refuse(name, "would override that below \"environment\", so name it only there");
        }
    }
    Ok(())
}

/// The scripts create these directories, and name them in a unit or a mount.
fn check_written_paths(description: &Description) -> Result<(), String> {
    let is_plain = |path: &str| path.starts_with('/') && !path.contains(['"', '\\', '%']);
    let not_plain = |name: &str, path: &str, otherwise: &str| {
        Err(format!("{name}: {path:?} must be an absolute path without \", \\ and %{otherwise}"))
    };
    for name in DIR_SETTINGS {
        let is_backup = ["snapshot-dir", "archive-dir"].contains(&name);
        if let Some(dir) = given(description, name)
            && !(is_plain(dir) || is_backup && dir.starts_with("s3://"))
        {
            return not_plain(name, dir, if is_backup { ", or a bucket" } else { "" });
        }
    }
    let dirs = other_dirs(description);
    let has_working_dir =
        description.compose.get("services").is_some_and(|all| !all["member"]["working_dir"].is_null());
    for (name, file) in log_files(description) {
        let parent = Path::new(file).parent();
        let needs_dir = dirs.iter().any(|dir| Some(Path::new(dir)) == parent);
        if !is_plain(file) && (needs_dir || Path::new(file).is_relative() && !has_working_dir) {
            return not_plain(name, file, ", or stdout, stderr or systemd/journal");
        }
        if needs_dir && SYSTEM_DIRS.iter().any(|dir| Some(Path::new(dir)) == parent) {
            return Err(format!("{name}: {file} needs a directory of its own, such as /var/log/kvorum"));
        }
    }
    Ok(())
}

/// Every file and directory that the member is told to use, with the name of its setting or variable.
fn paths(description: &Description) -> Vec<(&str, &str)> {
    let mut paths: Vec<(&str, &str)> = Vec::new();
    for (name, value) in &description.settings {
        if name == "auth-token" {
            let keys = value.split(',').filter_map(|option| Some(option.split_once("-key=")?.1));
            paths.extend(keys.map(|key| (name.as_str(), key)));
        } else if name != "audit-log-path"
            && Flag::named(name).is_some_and(|flag| flag.kind == Kind::Path)
            && !value.starts_with("s3://")
        {
            paths.push((name, value));
        }
    }
    for (name, file) in log_files(description) {
        paths.push((name, file));
    }
    for (name, value) in &description.environment {
        if PATH_VARIABLE_ENDINGS.iter().any(|ending| name.ends_with(ending)) {
            paths.extend(value.split(':').map(|path| (name.as_str(), path)));
        }
    }
    paths.retain(|(_, path)| !path.is_empty());
    paths
}

fn check_visible_in_unit(name: &str, text: &str) -> Result<(), String> {
    let path = Path::new(text);
    if path.is_relative() || path.components().any(|part| part == Component::ParentDir) {
        return Err(format!("{name}: {text:?} must be an absolute path without \"..\""));
    }
    match HIDDEN_DIRS.into_iter().find(|dir| path.starts_with(dir)) {
        Some(dir) => Err(format!(
            "{name}: the member cannot use {text}, because its systemd unit hides {dir}. Choose a path elsewhere, such as below /srv"
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::is_on;
    use super::*;

    fn describe(more: &str) -> Result<Description, String> {
        Description::parse(&format!("token: t\nmembers: {{a: one}}\n{more}"))
    }

    #[track_caller]
    fn assert_refused(more: &str, named: &str) {
        let result = describe(more);
        assert!(result.as_ref().is_err_and(|error| error.contains(named)), "{more}: {result:?}");
    }

    #[test]
    fn listed_settings_are_current_flags() {
        for name in RESERVED.into_iter().chain(DIR_SETTINGS) {
            assert_eq!(current_flag(name).map(|flag| flag.name), Some(name));
        }
    }

    #[test]
    fn hidden_directories_are_those_of_the_unit() {
        let unit = include_str!("../../../../../../../docker/systemd/kvorum.service");
        for line in ["ProtectHome=yes", "PrivateTmp=yes", "LogsDirectory=kvorum", "RuntimeDirectory=kvorum"] {
            assert!(unit.lines().any(|other| other == line), "{line}");
        }
    }

    #[test]
    fn setting_that_would_not_take_effect_is_refused() {
        for (line, named) in [
            ("client-cert-auth: ", "\"client-cert-auth\" has no value"),
            ("client-cert-auth: yes", "for client-cert-auth: parse error; expected true or false"),
            ("client-cert-auth: 'tRUE'", "expected true or false"),
            ("snapshot-every: 6", "expected a duration"),
            ("log-level: loud", "expected one of"),
            ("quota-backend-bytes: 4", "less than 1 MiB"),
            ("snapshot-count: 5", "\"snapshot-count\" has no effect"),
            ("experimental-memory-mlock: true", "\"experimental-memory-mlock\" has no effect"),
            ("experimental-enable-v2v3: /v2", "--v2-bridge-prefix"),
            ("peer-ca-file: /ca.pem", "\"peer-ca-file\" cannot be set"),
            ("auto-tls: true", "cannot be set"),
            ("discovery-token: t", "cannot be set"),
            ("proxy: 'on'", "cannot be set"),
            ("max-learners: 2, experimental-max-learners: 3", "\"experimental-max-learners\" is an old name"),
            ("data-dir: 's3://a/b'", "absolute path"),
            ("audit-log-path: audit.log", "\"audit.log\" must be an absolute path"),
            ("log-output: 'stderr,/var/log/kvorum.log'", "/var/log/kvorum.log needs a directory"),
        ] {
            assert_refused(&format!("settings: {{{line}}}"), named);
        }
    }

    #[test]
    fn old_name_counts_as_the_current_one() {
        let description = describe(
            "settings: {experimental-peer-skip-client-san-verification: T, client-cert-auth: 1, ca-file: /own.pem}",
        )
        .expect("valid");
        assert!(is_on(&description, "peer-skip-client-san-verification"));
        let variables = variables(&description, &description.members[0], "/certs");
        assert_eq!(variables["ETCD_TRUSTED_CA_FILE"], "/own.pem");
        assert!(!variables.contains_key("ETCD_CA_FILE"));
    }

    #[test]
    fn variable_that_the_member_does_not_read_is_refused() {
        for (name, named) in [
            ("KVORUM_ARCHIVE_DIR", "\"archive-dir\" below \"settings\""),
            ("ETCD_ARCHIVE_DIR", "\"archive-dir\" below \"settings\""),
            ("ARCHIVE_DIR", "\"archive-dir\" below \"settings\""),
            ("KVORUM_DEFAULT_DATA_DIR", "\"data-dir\" below \"settings\""),
            ("KVORUM_IMAGE", "the key \"image\""),
            ("KVORUM_NAME", "The folders decide"),
            ("KVORUM_START_TIMEOUT", "KVORUM_START_TIMEOUT cannot be set"),
            ("COMPOSE_PROJECT_NAME", "below \"compose\""),
            ("ETCDCTL_USER", "of the client"),
            ("DAEMON_ARGS", "below \"settings\""),
        ] {
            assert_refused(&format!("environment: {{{name}: a}}"), named);
            assert_refused(&format!("compose: {{services: {{member: {{environment: [{name}=a]}}}}}}"), named);
        }
    }

    #[test]
    fn addition_to_the_compose_file_cannot_override_the_description() {
        for (member, named) in [
            ("{image: own}", "image below"),
            ("{command: [--debug]}", "command below"),
            ("{<<: {command: [--debug]}}", "command below"),
            ("{environment: {ETCD_MAX_TXN_OPS: 5}}", "\"max-txn-ops\""),
            ("{environment: {TZ: CET}}", "TZ below"),
            ("{environment: !override {A: b}}", "replace all"),
        ] {
            assert_refused(
                &format!("environment: {{TZ: UTC}}\ncompose: {{services: {{member: {member}}}}}"),
                named,
            );
        }
    }

    #[test]
    fn path_that_the_unit_hides_is_refused() {
        for path in
            ["/home/a/b", "//root//a/b", "/run/./user/1/a", "/tmp/a", "/var/tmp/a", "/srv/../home/a", "a/b"]
        {
            for line in [
                format!("settings: {{snapshot-dir: {path}}}"),
                format!("settings: {{audit-log-path: {path}}}"),
                format!("settings: {{log-outputs: [stderr, {path}]}}"),
                format!("settings: {{ca-file: {path}}}"),
                format!("settings: {{auth-token: 'jwt,sign-method=RS256,priv-key={path}'}}"),
                format!("environment: {{AWS_CA_BUNDLE: {path}}}"),
            ] {
                assert_refused(&format!("for: systemd\n{line}"), path);
            }
        }
    }

    #[test]
    fn lines_that_take_effect_are_accepted() {
        for more in [
            "image: ''\nextra-hosts:\nenvironment:\ncompose:\nsettings:\n",
            "settings: {quota-backend-bytes: 0, snapshot-keep: '', auto-disarm: 'F'}",
            "settings: {quota-backend-bytes: -1, ca-file: /a, trusted-ca-file: /a}",
            "settings: {snapshot-dir: /home/backups, audit-log-path: /tmp/audit.log}",
            "environment: {KVORUM_DEFAULT_MAX_TXN_OPS: 500, HTTPS_PROXY: 'http://a', AWS_REGION: ''}",
            "compose: {name: db, services: {member: {environment: {TZ: UTC}}, grafana: {command: [a]}}}",
            "for: systemd\nsettings: {audit-log-path: '-', log-outputs: systemd/journal, archive-dir: 's3://a/b'}",
            "for: systemd\nsettings: {snapshot-dir: /homes/a}\nenvironment: {AWS_SECRET_ACCESS_KEY: /tmp/a}",
        ] {
            assert_eq!(describe(more).err(), None, "{more}");
        }
    }
}
