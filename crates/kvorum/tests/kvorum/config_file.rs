//! Table tests of `--config-file` and `kvorum config`: file contents in, settings, output or errors out.

use flags::parse::{ParsedArgs, parse};
use flags::settings::{Origin, Settings};
use kvorum::commands::config::{CommandOutput, run};
use kvorum::config::Config;

/// etcd's sample file of 3.4, with the values of a member.
const SAMPLE: &str = include_str!("../etcd.conf.yml");

fn load_settings(line: &str, path: &str, text: &str) -> Result<Settings, String> {
    let words = line.split_whitespace().map(str::to_owned);
    let Ok(ParsedArgs::Run(mut settings)) = parse(words, []) else { panic!("{line} is not a member") };
    settings.apply_file(path, text).map_err(|error| error.to_string()).map(|()| settings)
}

fn config_file_error(text: &str) -> String {
    load_settings("", "a.yml", text).expect_err("invalid")
}

#[test]
fn etcd_sample_file_is_a_valid_config() {
    let read = load_settings("", "etcd.conf.yml", SAMPLE).expect("valid");
    let config = Config::read(&read).expect("a valid configuration");
    assert_eq!(
        (config.server.cluster.name.as_str(), config.data_dir.to_str()),
        ("infra0", Some("/var/lib/etcd"))
    );
    assert_eq!(config.listen_client_urls.len(), 2);
    assert_eq!(
        (config.server.raft.heartbeat_interval.as_millis(), config.server.raft.election_timeout.as_millis()),
        (100, 1000)
    );
    assert_eq!(read.value("auto-compaction-retention"), "1");
    assert_eq!(
        read.value("cipher-suites"),
        "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"
    );
    assert_eq!(read.value("peer-cert-allowed-cn"), "members");
    let origin =
        Origin::File { path: "etcd.conf.yml".into(), key: "peer-transport-security.allowed-cn".into() };
    assert_eq!(*read.origin("peer-cert-allowed-cn"), origin);
    assert_eq!(*read.origin("wal-dir"), Origin::Default, "a key without a value says nothing");
}

#[test]
fn allowed_cn_list_sets_client_cert_allowed_cn() {
    let read = load_settings("", "a.yml", "client-transport-security:\n  allowed-cn: [a, b]").expect("valid");
    assert_eq!(read.value("client-cert-allowed-cn"), "a,b");
}

#[test]
fn durations_without_a_unit_are_nanoseconds() {
    for (value, expect_s) in [("7200000000000", 7200), ("2h", 7200), ("'1d'", 86_400)] {
        let read = load_settings("", "a.yml", &format!("grpc-keepalive-interval: {value}")).expect("valid");
        assert_eq!(
            Config::read(&read).expect("valid").gateway_limits.ping_after.as_secs(),
            expect_s,
            "{value}"
        );
    }
}

#[test]
fn toml_file_sets_the_same_keys_as_yaml() {
    let text = "name = \"a\"\nheartbeat-interval = 50\nlisten-client-urls = [\"http://127.0.0.1:1\", \"http://127.0.0.1:2\"]\n\
                max-request-bytes = \"2MiB\"\n[client-transport-security]\nclient-cert-auth = true\n";
    // Recognized by the file name, and by the content.
    for path in ["a.toml", "kvorum.conf"] {
        let read = load_settings("", path, text).expect("valid");
        let config = Config::read(&read).expect("valid");
        assert_eq!(
            (config.server.cluster.name.as_str(), config.server.raft.heartbeat_interval.as_millis()),
            ("a", 50),
            "{path}"
        );
        assert_eq!((config.listen_client_urls.len(), read.value("client-cert-auth")), (2, "true"), "{path}");
    }
}

#[test]
fn flags_and_env_vars_override_config_file() {
    let words = ["--name=flag".to_owned()];
    let variables = [("ETCD_DATA_DIR", "/variable"), ("KVORUM_DEFAULT_INITIAL_CLUSTER_TOKEN", "package")]
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
    let Ok(ParsedArgs::Run(mut read)) = parse(words, variables) else { panic!("not a member") };
    read.apply_file("a.yml", "name: file\ndata-dir: /file\ninitial-cluster-token: file\n").expect("valid");
    let values = ["name", "data-dir", "initial-cluster-token", "log-level"].map(|name| read.value(name));
    assert_eq!(values, ["flag", "/variable", "file", "info"]);
    // Unlike a flag, `listen-client-urls` in a file does not require `advertise-client-urls`, as in etcd.
    let read = load_settings("", "a.yml", "listen-client-urls: http://127.0.0.1:1").expect("valid");
    assert!(Config::read(&read).is_ok());
}

#[test]
fn unknown_key_is_refused_with_a_suggestion() {
    for (text, expect) in [
        (
            "listen-clients-urls: x",
            "unknown key \"listen-clients-urls\" in a.yml: did you mean \"listen-client-urls\"?",
        ),
        ("data_dir: x", "unknown key \"data_dir\" in a.yml: did you mean \"data-dir\"?"),
        ("zzz: x", "unknown key \"zzz\" in a.yml"),
        (
            "peer-transport-security: {certfile: x}",
            "unknown key \"peer-transport-security.certfile\" in a.yml: did you mean \"cert-file\"?",
        ),
        (
            "election-timeout: soon",
            "invalid value \"soon\" for election-timeout in a.yml: parse error; expected a multiple of 1ms: a number, \
             or a duration such as 2s",
        ),
        (
            "name: {a: 1}",
            "invalid value \"Mapping {\\\"a\\\": Number(1)}\" for name in a.yml: not a single value",
        ),
        ("- a\n- b", "cannot read a.yml as YAML: it is not a mapping of keys to values"),
    ] {
        assert_eq!(config_file_error(text), expect);
    }
    assert!(config_file_error("a: [").starts_with("cannot read a.yml as YAML: "));
    assert!(
        load_settings("", "a.toml", "a = ")
            .is_err_and(|error| error.starts_with("cannot read a.toml as TOML: "))
    );
    for nothing in ["", "# nothing\n", "name:\n"] {
        load_settings("", "a.yml", nothing).expect("an empty value is valid");
    }
    let Ok(ParsedArgs::Run(mut read)) = parse(["--config-file=/nope.yml".to_owned()], []) else {
        panic!("not a member")
    };
    let refused = read.read_file().expect_err("the file does not exist").to_string();
    assert_eq!(refused, "open /nope.yml: no such file or directory");
}

fn run_config_command(line: &str, variables: &[(&str, &str)]) -> CommandOutput {
    let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    let variables: Vec<(String, String)> =
        variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    run(&words, &variables)
}

#[test]
fn config_show_prints_the_origin_of_each_value() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let path = folder.path().join("a.yml");
    std::fs::write(&path, "initial-cluster-token: t\nheartbeat-interval: 50\n").expect("written");
    let line = format!("show --origin --name=a --config-file={}", path.display());
    let CommandOutput { text, complaint, status } = run_config_command(&line, &[("ETCD_DATA_DIR", "/d")]);
    assert_eq!((complaint.as_str(), status), ("", 0));
    let origin = |name: &str| {
        let line = text.lines().find(|line| line.starts_with(&format!("{name}: "))).expect(name);
        line.split_once(" # ").map_or_else(String::new, |(_, origin)| origin.to_owned())
    };
    assert_eq!(["name", "data-dir", "log-level"].map(origin), ["flag", "variable ETCD_DATA_DIR", "default"]);
    assert_eq!(origin("heartbeat-interval"), format!("file {}, heartbeat-interval", path.display()));
    assert!(text.contains("\ninitial-cluster-token: \"t\" "));
    // The output is a valid configuration file with the same settings.
    let again = load_settings("", "again.yml", &run_config_command(&line.replace("--origin ", ""), &[]).text)
        .expect("valid");
    assert_eq!((again.value("name"), again.value("heartbeat-interval")), ("a", "50"));
}

#[test]
fn config_check_warns_of_compaction_at_quota_only_without_a_quota() {
    for (quota, warns) in [("-1", true), ("0", false), ("64MiB", false)] {
        let line = format!("check --quota-backend-bytes={quota}");
        let CommandOutput { text, status, .. } =
            run_config_command(&line, &[("ETCD_AUTO_COMPACTION_AT_QUOTA", "true")]);
        assert_eq!(status, 0);
        assert_eq!(text.starts_with("warning: --auto-compaction-at-quota has no effect"), warns, "{text}");
    }
}

#[test]
fn config_check_reports_errors_and_ignored_flags() {
    let CommandOutput { text, complaint, status } =
        run_config_command("check --snapshot-count=5", &[("ETCD_NOSUCH", "1")]);
    assert_eq!((complaint.as_str(), status), ("", 0));
    let lines: Vec<&str> = text.lines().collect();
    assert!(lines[0].starts_with("warning: --snapshot-count has no effect: "), "{text}");
    assert_eq!(lines[1], "warning: the environment variable ETCD_NOSUCH is not a setting");
    assert_eq!(lines[2], "the configuration of default is valid: 1 settings, data directory default.etcd");
    let refused = run_config_command("check --heartbeat-interval=500", &[]);
    assert!(
        refused.status == 1 && refused.complaint.starts_with("--election-timeout[1000ms] should be"),
        "{refused:?}"
    );
    let urls = "--listen-client-urls=https://127.0.0.1:1 --advertise-client-urls=https://127.0.0.1:1";
    let refused = run_config_command(&format!("check --cert-file=/no/cert --key-file=/no/key {urls}"), &[]);
    assert_eq!((refused.status, refused.text.as_str()), (1, ""), "{refused:?}");
    assert!(refused.complaint.contains("/no/cert"), "{refused:?}");
    // Files that would be generated at the start are neither required nor created.
    let parent = tempfile::tempdir().expect("a folder");
    let missing = parent.path().join("missing");
    let checked =
        run_config_command(&format!("check --auto-tls --data-dir={} {urls}", missing.display()), &[]);
    assert!(checked.status == 0 && !missing.exists(), "{checked:?}");
    let collector = ("OTEL_EXPORTER_OTLP_ENDPOINT", "https://collector:4317");
    assert_eq!(run_config_command("check", &[collector]).status, 1);
    assert_eq!(run_config_command("check --nosuch", &[]).status, 2);
    assert_eq!(run_config_command("", &[]).status, 2);
}

/// The settings from one variable and a file.
fn settings_with_env_var(name: &str, value: &str, file: &str) -> flags::settings::Settings {
    let parsed = flags::parse::parse(Vec::new(), vec![(name.to_owned(), value.to_owned())]);
    let Ok(flags::parse::ParsedArgs::Run(mut settings)) = parsed else { panic!("{name} is valid") };
    settings.apply_file("etcd.yml", file).expect("the file is valid");
    settings
}

#[test]
fn env_var_cannot_weaken_config_file_security() {
    let file = "listen-client-urls: https://127.0.0.1:1\nenable-v2: false\ntls-min-version: TLS1.3\nlog-level: warn\n\
        client-transport-security: {cert-file: c, key-file: k, trusted-ca-file: ca, client-cert-auth: true}\n\
        peer-transport-security: {cert-file: c, key-file: k}";
    for (flag, value, result) in [
        ("listen-client-urls", "http://0.0.0.0:2379", "https://127.0.0.1:1"),
        ("listen-client-http-urls", "http://0.0.0.0:2379", ""),
        ("client-cert-auth", "false", "true"),
        ("trusted-ca-file", "other", "ca"),
        ("enable-v2", "true", "false"),
        ("tls-min-version", "TLS1.2", "TLS1.3"),
        ("experimental-peer-skip-client-san-verification", "true", "false"),
        // These weaken nothing.
        ("listen-client-urls", "https://127.0.0.1:2", "https://127.0.0.1:2"),
        ("cert-file", "renewed", "renewed"),
        ("log-level", "debug", "debug"),
    ] {
        let variable = flags::Flag::named(flag).expect("a flag").env_var_name();
        let settings = settings_with_env_var(&variable, value, file);
        assert_eq!(settings.value(flag), result, "{variable}={value}");
        let loser = format!("loser: Variable({variable:?})");
        assert_eq!(format!("{:?}", settings.notices).contains(&loser), result != value, "{variable}");
    }
}

#[test]
fn env_var_cannot_replace_data_dir_with_empty_one() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = |name: &str| folder.path().join(name).display().to_string();
    let file = format!("data-dir: {}", path("file"));
    let used =
        || settings_with_env_var("ETCD_DATA_DIR", &path("variable"), &file).value("data-dir").to_owned();
    assert_eq!(used(), path("variable"), "neither has data");
    std::fs::create_dir_all(path("file/member")).expect("created");
    assert_eq!(used(), path("file"));
    assert_eq!(settings_with_env_var("ETCD_WAL_DIR", &path("log"), &file).value("wal-dir"), "");
    std::fs::create_dir_all(path("variable/member")).expect("created");
    assert_eq!(used(), path("variable"), "both have data");
}

#[test]
fn yaml_with_anchors_and_duplicate_keys_is_accepted() {
    for text in [
        "# first\rname: a\rquota-backend-bytes: 8000000000\r---\r",
        "name: a\n# pasted\u{2028}quota-backend-bytes: 8000000000\n",
        "name: a\r\nquota-backend-bytes: 8e+09\r\n",
        "---\nname: a\nquota-backend-bytes: 8_000_000_000\n---\n# the end\n",
        "x-base: &base\n  name: a\n  quota-backend-bytes: 1\n<<: *base\nquota-backend-bytes: 8000000000",
        "name: b\nname: a\nquota-backend-bytes: 8000000000\n...",
    ] {
        let read = load_settings("", "a.yml", text).expect(text);
        let plain = load_settings("", "a.yml", "name: a\nquota-backend-bytes: 8000000000").expect("valid");
        let [read, plain] = [read, plain].map(|one| format!("{:?}", Config::read(&one).expect(text)));
        assert_eq!(read, plain, "{text:?}");
    }
    assert!(config_file_error("name: a\n---\nname: b").contains("more than one document"));
}

#[test]
fn encoding_and_line_ends_of_a_file_do_not_matter() {
    let folder = tempfile::tempdir().expect("a folder");
    let read = |name: &str, bytes: &[u8]| {
        let path = folder.path().join(name);
        std::fs::write(&path, bytes).expect("written");
        let words = [format!("--config-file={}", path.display())];
        let Ok(ParsedArgs::Run(mut settings)) = parse(words, []) else { panic!("not a member") };
        settings.read_file().map(|()| settings.value("name").to_owned()).map_err(|error| error.to_string())
    };
    for (name, clean) in [("a.yml", "# first\nname: ä\n"), ("a.toml", "# first\nname = 'ä'\n")] {
        for text in ["\r", "\r\n"].map(|end| clean.replace('\n', end)) {
            let with_bom = format!("\u{feff}{text}");
            let utf_16: Vec<u8> = with_bom.encode_utf16().flat_map(u16::to_le_bytes).collect();
            for bytes in [text.as_bytes(), with_bom.as_bytes(), &utf_16] {
                assert_eq!(read(name, bytes).as_deref(), Ok("ä"), "{bytes:?}");
            }
        }
    }
    assert!(read("a.yml", b"#\nname: \xe4").is_err_and(|error| error.contains("line 2 is not valid UTF-8")));
}

#[test]
fn config_check_refuses_incomplete_discovery_flags() {
    for (flags, words) in [
        ("--discovery-endpoints=h:1", "both --discovery-token and --discovery-endpoints must be set"),
        ("--discovery-endpoints=h:1 --discovery-token=t --discovery-srv=d", "do not combine it"),
        ("--discovery-proxy=socks5://h:1", "only http:// is supported"),
    ] {
        let answer = run_config_command(&format!("check {flags}"), &[]);
        assert!(answer.status == 1 && answer.complaint.contains(words), "{}", answer.complaint);
    }
}
