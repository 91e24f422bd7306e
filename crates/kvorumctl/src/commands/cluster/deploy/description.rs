//! `cluster.yaml`, the one file that the user edits: reads it, and writes its first version.
//!
//! INVARIANT: names, hosts, the login and the image need no quoting in a shell or in `.env`. No value has a control character.

use std::fmt::Write as _;

use clap::ValueEnum;
use flags::Flag;
use flags::values::parse_bool;
use serde_norway::{Mapping, Value};

use super::directory::{DESCRIPTION, PARTIAL};
use super::host::Host;
use super::settings;

const KEYS: [&str; 15] = [
    "for",
    "image",
    "package",
    "ssh-user",
    "sudo",
    "monitor",
    "token",
    "members",
    "peer-urls",
    "extra-hosts",
    "bind-address",
    "initial-root-password",
    "environment",
    "compose",
    "settings",
];
/// These keys have a list or lines below them, and so may be empty.
const COLLECTIONS: [&str; 6] = ["members", "peer-urls", "extra-hosts", "environment", "compose", "settings"];

pub(super) const DEFAULT_IMAGE: &str = "kvorum";
/// The name of the administrator's folder, which lies beside those of the members.
pub(super) const ADMIN: &str = "admin";
/// More voters make each write slower, and add little safety.
const MEMBERS_MAX: usize = 7;

const NEW_CLUSTER_SETTINGS: [(&str, &str); 6] = [
    ("auto-replace", "true"),
    ("auto-compaction-retention", "8h"),
    ("auto-compaction-at-quota", "true"),
    ("auto-disarm", "true"),
    ("snapshot-every", "6h"),
    ("snapshot-keep", "4"),
];

/// What runs the members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(super) enum Platform {
    #[default]
    Compose,
    Systemd,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Member {
    pub(super) name: String,
    pub(super) host: Host,
}

/// Where a member listens for clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum BindAddress {
    /// Each member at its own host.
    Host,
    Fixed(Host),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Description {
    pub(super) platform: Platform,
    pub(super) image: String,
    /// The path of a Debian package, from the cluster's directory.
    pub(super) package: Option<String>,
    /// The login on the machines.
    pub(super) ssh_user: Option<String>,
    pub(super) uses_sudo: bool,
    /// The name of the member whose machine runs Prometheus and Grafana.
    pub(super) monitor: Option<String>,
    pub(super) token: String,
    pub(super) members: Vec<Member>,
    /// The peer URLs that an adopted cluster has registered in another spelling than [`Host::peer_url`].
    pub(super) peer_urls: Vec<String>,
    /// Further names in the certificates. They may begin with `*.`.
    pub(super) extra_hosts: Vec<String>,
    pub(super) bind_address: BindAddress,
    pub(super) has_initial_root_password: bool,
    pub(super) environment: Vec<(String, String)>,
    /// A Compose file that is merged last.
    pub(super) compose: Mapping,
    /// Flags of the members, without their dashes, and under their current names. An empty value means the default.
    pub(super) settings: Vec<(String, String)>,
}

impl Description {
    pub(super) fn new(hosts: Vec<Host>, platform: Platform, image: Option<String>) -> Self {
        Self {
            platform,
            image: image.unwrap_or_else(|| DEFAULT_IMAGE.to_owned()),
            package: None,
            ssh_user: None,
            uses_sudo: false,
            monitor: None,
            token: format!("kvorum-{:032x}", rand::random::<u128>()),
            members: (1..).zip(hosts).map(|(at, host)| Member { name: format!("node{at}"), host }).collect(),
            peer_urls: Vec::new(),
            extra_hosts: Vec::new(),
            bind_address: BindAddress::Fixed(Host::Address([0; 4].into())),
            has_initial_root_password: true,
            environment: Vec::new(),
            compose: Mapping::new(),
            settings: NEW_CLUSTER_SETTINGS.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        }
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let file: Value = serde_norway::from_str(text).map_err(|error| syntax_error(text, &error))?;
        if file.is_null() {
            return Err("the file is empty".to_owned());
        }
        for (key, value) in entries(&file, "the file")? {
            if !KEYS.contains(&key.as_str()) {
                return Err(if settings::is_known(&key) {
                    format!(
                        "unknown key {key:?}: it is a setting of the members, so indent it below \"settings\""
                    )
                } else {
                    unknown_key(&key, KEYS.into_iter().chain(settings::names()))
                });
            }
            if value.is_null() && !COLLECTIONS.contains(&key.as_str()) {
                return Err(no_value(&key));
            }
        }
        let text_of =
            |key: &str| scalar(&file[key], key).map(|text| Some(text).filter(|text| !text.is_empty()));
        let description = Self {
            platform: text_of("for")?.map_or(Ok(Platform::default()), |text| {
                Platform::from_str(&text, true)
                    .map_err(|_| format!("\"for\" is {text:?}, and must be compose or systemd"))
            })?,
            image: text_of("image")?.unwrap_or_else(|| DEFAULT_IMAGE.to_owned()),
            package: text_of("package")?,
            ssh_user: text_of("ssh-user")?,
            uses_sudo: text_of("sudo")?
                .map_or(Some(false), |text| parse_bool(&text))
                .ok_or("sudo must be true or false")?,
            monitor: text_of("monitor")?,
            token: text_of("token")?
                .ok_or("\"token\" is missing. A machine's folder has it as ETCD_INITIAL_CLUSTER_TOKEN")?,
            members: parse_members(&file["members"])?,
            peer_urls: parse_peer_urls(&scalar(&file["peer-urls"], "peer-urls")?)?,
            extra_hosts: parse_extra_hosts(&scalar(&file["extra-hosts"], "extra-hosts")?)?,
            bind_address: match text_of("bind-address")?.as_deref().unwrap_or("0.0.0.0") {
                "host" => BindAddress::Host,
                text => {
                    BindAddress::Fixed(Host::parse(text).map_err(|reason| format!("bind-address: {reason}"))?)
                }
            },
            has_initial_root_password: text_of("initial-root-password")?
                .map_or(Some(true), |text| parse_bool(&text))
                .ok_or(
                    "initial-root-password must be true or false. The password is in admin/root-password",
                )?,
            environment: pairs(&file["environment"], "environment")?,
            compose: entries(&file["compose"], "compose")?
                .map(|(key, value)| (key.into(), value.clone()))
                .collect(),
            settings: settings::parse(&pairs(&file["settings"], "settings")?)?,
        };
        description.check()?;
        settings::check(&description)?;
        Ok(description)
    }

    fn check(&self) -> Result<(), String> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/:@".contains(&byte);
        if self.image.starts_with('-') || !self.image.bytes().all(is_plain) {
            return Err(format!("{:?} is not the name of an image", self.image));
        }
        if self.platform == Platform::Systemd && (self.image != DEFAULT_IMAGE || !self.compose.is_empty()) {
            return Err(
                "\"image\" and \"compose\" have no effect under systemd, which runs the installed package"
                    .to_owned(),
            );
        }
        if self.platform == Platform::Compose && self.package.is_some() {
            return Err("\"package\" has no effect under Compose, which runs \"image\"".to_owned());
        }
        if let Some(user) = self.ssh_user.as_ref().filter(|user| !is_login_name(user)) {
            return Err(format!(
                "ssh-user: {user:?} is not a login name. Put other options of ssh into ~/.ssh/config"
            ));
        }
        if let Some(monitor) = &self.monitor {
            if self.platform == Platform::Systemd {
                return Err(
                    "\"monitor\" has no effect under systemd. Use a Prometheus of your own".to_owned()
                );
            }
            if !self.members.iter().any(|member| member.name == *monitor) {
                return Err(format!("monitor: {monitor:?} is not a name below \"members\""));
            }
        }
        for member in &self.members {
            if let host @ Host::Name(_) = self.bind_host(member)
                && !host.is_local()
            {
                return Err(format!(
                    "bind-address: a member can listen only at an IP address, and {host} is a name"
                ));
            }
        }
        Ok(())
    }

    pub(super) fn bind_host<'a>(&'a self, member: &'a Member) -> &'a Host {
        match &self.bind_address {
            BindAddress::Host => &member.host,
            BindAddress::Fixed(host) => host,
        }
    }

    pub(super) fn setting(&self, name: &str) -> Option<&str> {
        self.settings.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Members compare peer URLs as text, so a registered spelling stays.
    pub(super) fn peer_url(&self, host: &Host) -> String {
        let registered = self.peer_urls.iter().find(|url| Host::of_peer_url(url).as_ref() == Some(host));
        registered.map_or_else(|| host.peer_url(), Clone::clone)
    }

    /// The value of `--initial-cluster`.
    pub(super) fn initial_cluster(&self) -> String {
        let entries =
            self.members.iter().map(|member| format!("{}={}", member.name, self.peer_url(&member.host)));
        entries.collect::<Vec<_>>().join(",")
    }

    /// The lines that say what runs on the machines, and how to log in there.
    fn platform_text(&self) -> String {
        let is_compose = self.platform == Platform::Compose;
        let mut text = format!("for: {}\n", if is_compose { "compose" } else { "systemd" });
        if is_compose || self.image != DEFAULT_IMAGE {
            let _ = writeln!(text, "image: {}", yaml(&self.image));
        }
        let mut add = |comment: &str, key: &str, value: Option<String>, example: &str| {
            let _ = match value {
                Some(value) => writeln!(text, "# {comment}\n{key}: {value}"),
                None => writeln!(text, "# {comment}\n# {key}: {example}"),
            };
        };
        // A key of the other platform is written too, so that `parse` refuses it.
        if !is_compose || self.package.is_some() {
            let comment = "The package to install, as a path from this directory. Without it, the installed one is used.";
            add(comment, "package", self.package.as_deref().map(yaml), "kvorum.deb");
        }
        let comment = if is_compose {
            "The login on the machines. Without it, ssh chooses."
        } else {
            "The login on the machines. Without it, the login is root, or with sudo the one that ssh chooses."
        };
        add(comment, "ssh-user", self.ssh_user.as_deref().map(yaml), "deploy");
        let comment = "Whether that login needs sudo, which must not ask for a password.";
        add(comment, "sudo", self.uses_sudo.then(|| "true".to_owned()), "true");
        if is_compose || self.monitor.is_some() {
            let comment = "The member whose machine also runs Prometheus and Grafana.";
            add(comment, "monitor", self.monitor.as_deref().map(yaml), "node1");
        }
        text
    }

    /// The file, with comments for its reader.
    pub(super) fn to_text(&self) -> String {
        let mut text = "# After an edit, run `admin/apply` in this directory.\n".to_owned();
        text.push_str(&self.platform_text());
        let _ = writeln!(
            text,
            "# It tells this cluster from others. Do not change it.\ntoken: {}",
            yaml(&self.token)
        );
        text.push_str(
            "# Edit this list to add or remove a member, or to move one to another machine.\nmembers:\n",
        );
        for member in &self.members {
            let _ = writeln!(text, "  {}: {}", yaml(&member.name), yaml(&member.host.to_string()));
        }
        if !self.peer_urls.is_empty() {
            let _ = writeln!(
                text,
                "# The cluster has registered these URLs in this spelling. Do not change them.\npeer-urls: {}",
                serde_json::json!(self.peer_urls)
            );
        }
        let bind_address = match &self.bind_address {
            BindAddress::Host => "host".to_owned(),
            BindAddress::Fixed(host) => host.to_string(),
        };
        let _ = writeln!(
            text,
            "# Further names by which clients reach the members, such as that of a load balancer.\nextra-hosts: {}\n\
             # The address of the client port. With `host`, each member listens only at its own.\nbind-address: {}\n\
             # A new or restored cluster serves no client until root has the password in admin/root-password.\n\
             initial-root-password: {}",
            serde_json::json!(self.extra_hosts),
            yaml(&bind_address),
            self.has_initial_root_password
        );
        text.push_str("# Further variables of the members, such as AWS_ACCESS_KEY_ID.\nenvironment:\n");
        for (name, value) in &self.environment {
            let _ = writeln!(text, "  {}: {}", yaml(name), yaml(value));
        }
        if !self.compose.is_empty() {
            text.push_str("# Additions to the Compose file.\ncompose:\n");
            for line in serde_norway::to_string(&self.compose).unwrap_or_default().lines() {
                let _ = writeln!(text, "  {line}");
            }
        }
        text.push_str("# Any flags of `kvorum --help`, such as archive-dir: s3://backups/prod.\nsettings:\n");
        for (name, value) in &self.settings {
            let is_literal = ["true", "false"].contains(&value.as_str())
                || value.parse::<u64>().is_ok_and(|number| number.to_string() == *value);
            let _ =
                writeln!(text, "  {}: {}", yaml(name), if is_literal { value.clone() } else { yaml(value) });
        }
        text
    }
}

/// `text` with another host for one member, and all other lines as they are. `None` if the member has no line of its own.
pub(super) fn with_host(text: &str, name: &str, host: &Host) -> Option<String> {
    let mut wanted = Description::parse(text).ok()?;
    wanted.members.iter_mut().find(|member| member.name == name)?.host = host.clone();
    let lines: Vec<&str> = text.split_inclusive('\n').collect();
    lines.iter().enumerate().find_map(|(at, line)| {
        let (key, rest) =
            line.split_once(':').filter(|(key, _)| key.trim().trim_matches(['"', '\'']) == name)?;
        let end = rest.find(" #").unwrap_or(rest.trim_end_matches(['\r', '\n']).len());
        let line = format!("{key}: {}{}", yaml(&host.to_string()), &rest[end..]);
        let edited = [lines[..at].concat(), line, lines[at + 1..].concat()].concat();
        (Description::parse(&edited).as_ref() == Ok(&wanted)).then_some(edited)
    })
}

pub(super) fn unknown_key<'a>(key: &str, known: impl Iterator<Item = &'a str>) -> String {
    let plain = key.to_ascii_lowercase().replace('_', "-");
    let plain = plain.trim_start_matches('-').trim_start_matches("etcd-");
    let similarity = |name: &str| strsim::normalized_damerau_levenshtein(name, plain);
    let nearest = known.max_by(|one, other| similarity(one).total_cmp(&similarity(other)));
    format!("unknown key {key:?}: did you mean {:?}?", nearest.unwrap_or_default())
}

/// Whether ssh takes it for a user's name, and not for an option or a host.
fn is_login_name(name: &str) -> bool {
    !name.starts_with('-') && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

/// The parser's message does not name characters that look like spaces.
fn syntax_error(text: &str, error: &serde_norway::Error) -> String {
    let is_false_space = |char: char| char.is_whitespace() && char != ' ';
    match (1..).zip(text.lines()).find(|(_, line)| line.contains(is_false_space)) {
        Some((number, _)) => {
            format!("{error}. Line {number} has a tab or a no-break space: use plain spaces")
        }
        None => error.to_string(),
    }
}

/// A text as a YAML scalar on one line.
fn yaml(text: &str) -> String {
    let plain = serde_norway::to_string(text).unwrap_or_default();
    if plain.lines().count() == 1 { plain.trim_end().to_owned() } else { serde_json::json!(text).to_string() }
}

/// A value as it would stand on the command line. A key without a value gives an empty text.
fn scalar(value: &Value, key: &str) -> Result<String, String> {
    let text = match value {
        Value::Null => String::new(),
        Value::Bool(value) => value.to_string(),
        // A key such as 12e3 would become 12000.0.
        Value::Number(number) if number.is_f64() => {
            return Err(format!("write the value of {key:?} in quotes"));
        }
        Value::Number(number) => number.to_string(),
        Value::String(text) => text.clone(),
        Value::Sequence(list) => {
            list.iter().map(|item| scalar(item, key)).collect::<Result<Vec<_>, _>>()?.join(",")
        }
        Value::Mapping(_) | Value::Tagged(_) => return Err(format!("{key:?} takes a plain value or a list")),
    };
    if text.contains(char::is_control) {
        return Err(format!("the value of {key:?} has a line break or another control character"));
    }
    Ok(text)
}

fn entries<'a>(value: &'a Value, what: &str) -> Result<impl Iterator<Item = (String, &'a Value)>, String> {
    if !value.is_mapping() && !value.is_null() {
        return Err(format!(
            "{what} must consist of lines of the form `name: value`, with a space after the colon"
        ));
    }
    let entries =
        value.as_mapping().into_iter().flatten().map(|(key, value)| Ok((scalar(key, what)?, value)));
    entries.collect::<Result<Vec<_>, String>>().map(Vec::into_iter)
}

fn pairs(value: &Value, what: &str) -> Result<Vec<(String, String)>, String> {
    let pair = |(key, value): (String, &Value)| {
        if value.is_null() { Err(no_value(&key)) } else { scalar(value, &key).map(|value| (key, value)) }
    };
    entries(value, what)?.map(pair).collect()
}

fn no_value(key: &str) -> String {
    let is_switch = ["sudo", "initial-root-password"].contains(&key)
        || Flag::named(key).is_some_and(|flag| !flag.takes_value());
    let wanted = if is_switch { "true or false" } else { "one" };
    format!("{key:?} has no value. Write {wanted} after the colon, or remove the line")
}

fn parse_members(value: &Value) -> Result<Vec<Member>, String> {
    let mut members: Vec<Member> = Vec::new();
    for (name, host) in pairs(value, "members")? {
        let is_name = name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        if !is_name
            || name.ends_with(PARTIAL)
            || [ADMIN, DESCRIPTION].iter().any(|used| name.eq_ignore_ascii_case(used))
        {
            return Err(format!(
                "{name:?} cannot be the name of a member's folder: use letters, digits, dots and dashes, and not \"{ADMIN}\""
            ));
        }
        let host = Host::parse(&host).map_err(|reason| format!("{name}: {reason}"))?;
        if host.is_local() {
            return Err(format!(
                "{name}: other machines cannot reach {host}. For a cluster on one machine, use compose.yaml"
            ));
        }
        if let Some(other) =
            members.iter().find(|other| other.host == host || other.name.eq_ignore_ascii_case(&name))
        {
            return Err(format!(
                "{} and {name} have the same name or host. Each member needs a machine of its own",
                other.name
            ));
        }
        members.push(Member { name, host });
    }
    if !(1..=MEMBERS_MAX).contains(&members.len()) {
        return Err(format!(
            "there are {} members, but a cluster has 1 to {MEMBERS_MAX}, and usually 3",
            members.len()
        ));
    }
    Ok(members)
}

fn parse_peer_urls(list: &str) -> Result<Vec<String>, String> {
    let parse = |url: &str| match Host::of_peer_url(url) {
        Some(_) => Ok(url.to_owned()),
        None => Err(format!("peer-urls: {url:?} does not have the form https://HOST:2380")),
    };
    list.split(',').map(str::trim).filter(|url| !url.is_empty()).map(parse).collect()
}

fn parse_extra_hosts(list: &str) -> Result<Vec<String>, String> {
    let parse = |text: &str| {
        let (wildcard, rest) = text.strip_prefix("*.").map_or(("", text), |rest| ("*.", rest));
        Host::parse(rest)
            .map(|host| format!("{wildcard}{host}"))
            .map_err(|reason| format!("extra-hosts: {reason}"))
    };
    list.split(',').map(str::trim).filter(|text| !text.is_empty()).map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> Description {
        let hosts = ["db1.example.com", "10.0.0.2", "fd00::3"].map(|host| Host::parse(host).expect("a host"));
        Description::new(hosts.into(), Platform::Compose, None)
    }

    #[test]
    fn description_reads_back_also_with_crlf_and_capitals() {
        let mut description = example();
        description.environment.push(("AWS_SECRET_ACCESS_KEY".to_owned(), "a: #'\"$b".to_owned()));
        description.extra_hosts.push("*.example.com".to_owned());
        description.compose = serde_norway::from_str("services: {member: {mem_limit: 1g}}").expect("YAML");
        description.ssh_user = Some("deploy".to_owned());
        description.uses_sudo = true;
        description.monitor = Some("node2".to_owned());
        let text = description.to_text();
        for text in [
            text.replace('\n', "\r\n"),
            text.replace("db1.ex", "DB1.Ex").replace("fd00::3", "[FD00::3]"),
            text,
        ] {
            assert_eq!(Description::parse(&text).as_ref(), Ok(&description), "{text}");
        }
    }

    #[test]
    fn package_reads_back_under_systemd() {
        let package = Some("../my packages/kvorum #1.deb".to_owned());
        let description = Description { platform: Platform::Systemd, package, ..example() };
        assert_eq!(Description::parse(&description.to_text()), Ok(description));
    }

    #[test]
    fn mistake_in_a_description_is_named() {
        let text = example().to_text();
        for (from, to, named) in [
            ("image:", "imgae:", "did you mean \"image\"?"),
            ("  snapshot-keep", "  snapshots-keep", "did you mean \"snapshot-keep\"?"),
            ("  snapshot-keep", "  ETCD_SNAPSHOT_KEEP", "did you mean \"snapshot-keep\"?"),
            ("  snapshot-keep", "snapshot-keep", "indent it below"),
            ("  snapshot-keep", "  snapshot-every", "duplicate"),
            ("snapshot-keep: 4", "force-new-cluster: true", "cannot be set"),
            ("snapshot-keep: 4", "initial-cluster-state: new", "cannot be set"),
            ("snapshot-keep: 4", "archive-dir: backups", "absolute path"),
            ("snapshot-keep: 4", "cors: \"a\\nb\"", "line break"),
            ("environment:", "environment: {ETCD_NAME: a}", "below \"settings\""),
            ("10.0.0.2", "DB1.example.com", "same name or host"),
            ("environment:", "environment: {KEY: 12e3}", "in quotes"),
            ("  node2", "\tnode2", "has a tab"),
            ("10.0.0.2", "localhost", "cannot reach"),
            ("node2", "../node2", "name of a member's folder"),
            ("node2", "admin", "name of a member's folder"),
            ("image: kvorum", "image:", "\"image\" has no value"),
            ("environment:", "environment: {AWS_REGION: }", "\"AWS_REGION\" has no value"),
            ("# sudo: true", "sudo:", "Write true or false"),
            ("# sudo: true", "sudo: yes", "sudo must be true or false"),
            ("# ssh-user: deploy", "ssh-user: -v", "not a login name"),
            ("# ssh-user: deploy", "ssh-user: a b", "not a login name"),
            ("# monitor: node1", "monitor: node4", "not a name below"),
            ("# monitor: node1", "package: a.deb", "no effect under Compose"),
            ("for: compose", "for: systemd\nmonitor: node1", "no effect under systemd"),
            ("token:", "# token:", "\"token\" is missing"),
            ("bind-address: 0.0.0.0", "bind-address: host", "only at an IP address"),
        ] {
            let result = Description::parse(&text.replace(from, to));
            assert!(result.as_ref().is_err_and(|error| error.contains(named)), "{to}: {result:?}");
        }
    }

    #[test]
    fn new_host_changes_one_value_and_keeps_comments() {
        let text = example().to_text().replace("10.0.0.2", "10.0.0.2 # rack 2").replace('\n', "\r\n");
        let host = Host::parse("10.0.0.4").expect("a host");
        assert_eq!(with_host(&text, "node2", &host), Some(text.replace("10.0.0.2", "10.0.0.4")));
        assert_eq!(with_host(&text, "node3", &host), Some(text.replace("fd00::3", "10.0.0.4")));
        assert_eq!(with_host("token: t\nmembers: {a: one, b: two}", "b", &host), None);
    }
}
