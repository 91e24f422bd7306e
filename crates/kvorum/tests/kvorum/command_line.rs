//! Table tests of the command line through the public API: arguments and variables in, settings or an error out.

use flags::parse::{CommandLineError, ParsedArgs, parse};
use flags::settings::{Notice, Origin, Settings};
use flags::{Effect, Flag};
use kvorum::config::Config;
use lifecycle::InitialClusterSource;

fn parse_command_line(line: &str, environment: &[(&str, &str)]) -> Result<ParsedArgs, CommandLineError> {
    let variables = environment.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    parse(line.split_whitespace().map(str::to_owned), variables)
}

fn parse_settings(line: &str, environment: &[(&str, &str)]) -> Settings {
    match parse_command_line(line, environment) {
        Ok(ParsedArgs::Run(settings)) => settings,
        other => panic!("{line}: {other:?}"),
    }
}

fn parse_config(line: &str) -> Result<Config, String> {
    Config::read(&parse_settings(line, &[])).map_err(|error| error.to_string())
}

#[test]
fn flags_take_one_or_two_dashes_and_optional_equals() {
    for line in ["-name x", "--name x", "-name=x", "--name=x", "--name a --name x", "--name x --"] {
        assert_eq!(parse_settings(line, &[]).value("name"), "x", "{line}");
    }
    assert_eq!(parse_settings("--name=a=b", &[]).value("name"), "a=b");
    assert_eq!(
        parse_settings("--name --version", &[]).value("name"),
        "--version",
        "a value may look like a flag"
    );
}

#[test]
fn bool_flags_never_consume_the_next_argument() {
    for (word, expect) in
        [("1", true), ("t", true), ("TRUE", true), ("0", false), ("f", false), ("False", false)]
    {
        assert_eq!(
            parse_config(&format!("--enable-v2={word}")).expect(word).server.api.enable_v2,
            expect,
            "{word}"
        );
    }
    assert!(parse_config("--enable-v2").expect("a boolean without a value is true").server.api.enable_v2);
    let bridged = |line| {
        parse_config(line).map(|config| config.server.api.v2_bridge_prefix).map_err(|error| error.clone())
    };
    assert_eq!(bridged(""), Ok(None));
    assert_eq!(bridged("--v2-bridge-prefix /v2/"), Ok(Some("/v2/".to_owned())));
    let refused = bridged("--v2-bridge-prefix /v2/ --enable-v2=false");
    assert!(refused.is_err_and(|error| error.contains("--v2-bridge-prefix requires --enable-v2")));
    assert!(parse_config("").expect("the default").server.api.enable_v2);
    assert_verify_error("--enable-v2 false", &[], "\"false\" is not a valid flag");
}

#[test]
fn numbers_parse_as_in_go() {
    for (word, expect) in [("7", 7), ("0x10", 16), ("0b11", 3), ("0o17", 15), ("017", 15), ("0", 0)] {
        assert_eq!(
            parse_config(&format!("--max-txn-ops={word}")).expect(word).server.api.limits.txn_ops_max,
            expect,
            "{word}"
        );
    }
    for word in ["x", "-1", "+1", "1.5", "", "0x", "99999999999999999999"] {
        let text = format!("invalid value {word:?} for flag -max-txn-ops: parse error");
        assert_usage_error(&format!("--max-txn-ops={word}"), &text);
    }
    assert_eq!(parse_settings("--quota-backend-bytes=-1", &[]).value("quota-backend-bytes"), "-1");
}

#[test]
fn response_memory_flag_sets_response_limits() {
    for (flags, all, one) in [
        ("", 256 << 20, 256 << 20),
        ("--response-memory=1MiB", 256 << 20, 256 << 20),
        ("--response-memory=8GiB", 8 << 30, (2 << 30) - 1),
    ] {
        let config = parse_config(flags).expect(flags);
        assert_eq!(config.gateway_limits.leaving_bytes_max, all, "{flags}");
        assert_eq!(config.gateway_limits.backlog_bytes_max, all, "{flags}");
        assert_eq!(config.server.api.limits.response_bytes_max, one, "{flags}");
    }
}

#[test]
fn database_memory_flag_sets_memory_with_a_minimum() {
    for (flags, expect) in
        [("", 128 << 20), ("--database-memory=8GiB", 8 << 30), ("--database-memory=1MiB", 32 << 20)]
    {
        assert_eq!(parse_config(flags).expect(flags).server.memory.database_bytes, expect, "{flags}");
    }
}

#[test]
fn quota_and_retention_parse_in_all_notations() {
    use std::time::Duration;

    use quota::Retention::{self, All, Revisions, Time};
    for (word, expect) in [
        ("0", Some(2 << 30)),
        ("8589934592", Some(8 << 30)),
        ("8GiB", Some(8 << 30)),
        ("300GiB", Some(300 << 30)),
        ("-1", None),
    ] {
        let read = parse_config(&format!("--quota-backend-bytes={word}")).expect(word);
        assert_eq!(read.server.storage.quota_backend_bytes, expect, "{word}");
    }
    assert_eq!(parse_config("").expect("valid").server.storage.quota_backend_bytes, Some(2 << 30));
    let retention = |mode: &str, word: &str| -> Result<Retention, String> {
        let line = format!("--auto-compaction-mode={mode} --auto-compaction-retention={word}");
        parse_config(&line).map(|config| config.server.storage.auto_compaction_retention)
    };
    let hours = |hours| Time(Duration::from_hours(hours));
    for (mode, word, expect) in [
        ("periodic", "0", All),
        ("periodic", "1", hours(1)),
        ("periodic", "72h", hours(72)),
        ("periodic", "3d", hours(72)),
        ("periodic", "5m", Time(Duration::from_mins(5))),
        ("periodic", "1h30m", Time(Duration::from_mins(90))),
        ("periodic", "0s", All),
        ("revision", "0", All),
        ("revision", "1000", Revisions(1000)),
    ] {
        assert_eq!(retention(mode, word), Ok(expect), "{mode} {word}");
    }
    // As in etcd 3.2, and without a mode.
    assert_eq!(
        parse_config("--auto-compaction-retention=1")
            .map(|config| config.server.storage.auto_compaction_retention),
        Ok(hours(1))
    );
    for (mode, word, expect) in [
        (
            "periodic",
            "x",
            "error parsing CompactionRetention: time: invalid duration \"x\"; --auto-compaction-retention must be a \
             number of hours (8) or a duration (30m)",
        ),
        (
            "periodic",
            "-5m",
            "error parsing CompactionRetention: time: invalid duration \"-5m\"; --auto-compaction-retention must be a \
             number of hours (8) or a duration (30m)",
        ),
        (
            "revision",
            "1h",
            "error parsing CompactionRetention: not a number of revisions: \"1h\"; --auto-compaction-retention must \
             be a number of revisions",
        ),
        (
            "periodic",
            "99999999999",
            "error parsing CompactionRetention: too long: \"99999999999\"; --auto-compaction-retention must be a \
             number of hours (8) or a duration (30m)",
        ),
    ] {
        assert_eq!(retention(mode, word), Err(expect.to_owned()), "{mode} {word}");
    }
    assert_usage_error(
        "--auto-compaction-mode=x",
        "invalid value \"x\" for flag -auto-compaction-mode: invalid value",
    );
}

#[test]
fn ghsa_pm3m_32r3_7mfh_negative_retention_is_refused() {
    for word in ["-1", "-5m", "-1h30m"] {
        let line = format!("--auto-compaction-retention={word}");
        assert!(parse_config(&line).is_err_and(|said| said.contains("CompactionRetention")), "{word}");
        assert!(
            parse_config(&format!("{line} --auto-compaction-mode=revision")).is_err(),
            "{word} revisions"
        );
    }
}

#[test]
fn help_and_version_flags_are_recognized() {
    assert_eq!(parse_command_line("--version", &[]), Ok(ParsedArgs::Version));
    assert_eq!(
        parse_command_line("-version=true --name x", &[("ETCD_NAME", "conflict")]),
        Ok(ParsedArgs::Version)
    );
    assert!(matches!(parse_command_line("--version=false", &[]), Ok(ParsedArgs::Run(_))));
    for line in ["--help", "-h", "-help", "--name x -h --nosuch"] {
        assert_eq!(parse_command_line(line, &[]), Ok(ParsedArgs::Help), "{line}");
    }
    assert_verify_error("--version foo", &[], "\"foo\" is not a valid flag");
}

#[test]
fn invalid_arguments_get_go_error_texts() {
    assert_usage_error("--nosuch", "flag provided but not defined: -nosuch");
    assert_usage_error("--nosuch=1 --version", "flag provided but not defined: -nosuch");
    assert_usage_error("--name", "flag needs an argument: -name");
    assert_usage_error("---x", "bad flag syntax: ---x");
    assert_usage_error("--=x", "bad flag syntax: --=x");
    assert_usage_error("--enable-v2=maybe", "invalid boolean value \"maybe\" for -enable-v2: parse error");
    assert_usage_error(
        "--initial-cluster-state=x",
        "invalid value \"x\" for flag -initial-cluster-state: invalid value",
    );
    assert_usage_error("--log-level=trace", "invalid value \"trace\" for flag -log-level: invalid value");
    assert_usage_error(
        "--listen-client-urls=ftp://1.1.1.1:1",
        "invalid value \"ftp://1.1.1.1:1\" for flag -listen-client-urls: \
         URL scheme must be http, https, unix, or unixs: ftp://1.1.1.1:1",
    );
    for word in ["foo", "-", "-- --name"] {
        let last = word.rsplit(' ').next().unwrap_or_default();
        assert_verify_error(word, &[], &format!("{last:?} is not a valid flag"));
    }
}

#[test]
fn usage_errors_suggest_a_correction() {
    for (line, expect) in [
        ("--data-dri=x", Some("Did you mean --data-dir?")),
        ("--zzz", None),
        ("--log-level=verbose", Some("--log-level takes one of debug, info, warn, error, panic, fatal.")),
        (
            "--quota-backend-bytes=8gigs",
            Some("--quota-backend-bytes takes a size, such as 8589934592 or 8GiB."),
        ),
        (
            "--election-timeout=soon",
            Some("--election-timeout takes a multiple of 1ms: a number, or a duration such as 2s."),
        ),
    ] {
        let Err(CommandLineError::Usage { advice, .. }) = parse_command_line(line, &[]) else {
            panic!("{line} is accepted")
        };
        assert_eq!(advice.as_deref(), expect, "{line}");
    }
}

#[test]
fn variables_set_flags_that_are_not_given() {
    let read = parse_settings(
        "--name x",
        &[("ETCD_DATA_DIR", "/d"), ("ETCD_ENABLE_V2", "false"), ("ETCD_LOG_LEVEL", "")],
    );
    assert_eq!(
        (read.value("data-dir"), read.value("enable-v2"), read.value("log-level")),
        ("/d", "false", "info")
    );
    let used = |name: &str, value: &str| Notice::VariableUsed { name: name.into(), value: value.into() };
    assert_eq!(read.notices, [used("ETCD_DATA_DIR", "/d"), used("ETCD_ENABLE_V2", "false")]);
}

#[test]
fn flags_and_variables_override_package_defaults() {
    let package = ("KVORUM_DEFAULT_DATA_DIR", "/package");
    assert_eq!(parse_settings("", &[package]).value("data-dir"), "/package");
    for (line, variables) in
        [("", &[package, ("ETCD_DATA_DIR", "/own")][..]), ("--data-dir=/own", &[package])]
    {
        let read = parse_settings(line, variables);
        assert_eq!(read.value("data-dir"), "/own");
        assert!(!read.notices.iter().any(|notice| matches!(notice, Notice::Overruled { .. })));
    }
}

#[test]
fn every_flag_has_a_variable_and_a_valid_default() {
    for flag in Flag::all() {
        let variable = flag.env_var_name();
        assert!(variable.starts_with("ETCD_") && !variable.contains(['-', ' ']), "{variable}");
        let given = [(variable.as_str(), flag.default)];
        let read = parse_settings("", &given);
        assert_eq!(read.value(flag.name), flag.default);
        assert_eq!(read.is_set(flag.name), !flag.default.is_empty(), "{variable}");
    }
    assert!(
        Flag::named("initial-cluster-state")
            .is_some_and(|flag| flag.env_var_name() == "ETCD_INITIAL_CLUSTER_STATE")
    );
}

#[test]
fn flag_overrides_its_variable_with_a_notice() {
    for (value, notices) in [("x", 0), ("", 0), ("y", 1)] {
        let read = parse_settings("--name x", &[("ETCD_NAME", value)]);
        assert_eq!((read.value("name"), read.notices.len()), ("x", notices), "{value}");
    }
    let loser = Origin::Variable("ETCD_NAME".to_owned());
    let overruled = Notice::Overruled { name: "name", loser, winner: Origin::Flag };
    assert_eq!(parse_settings("--name x", &[("ETCD_NAME", "y")]).notices, [overruled]);
    assert_verify_error(
        "",
        &[("ETCD_HEARTBEAT_INTERVAL", "x")],
        "invalid value \"x\" for ETCD_HEARTBEAT_INTERVAL: parse error; expected a multiple of 1ms: a number, or a \
         duration such as 2s",
    );
}

#[test]
fn old_flag_names_set_the_new_flags() {
    let read = parse_settings("--experimental-corrupt-check-time 1m", &[]);
    assert_eq!(read.value("corrupt-check-time"), "1m");
    let (name, newer) = ("experimental-corrupt-check-time", "corrupt-check-time");
    assert_eq!(read.notices, [Notice::OlderName { name, newer }]);
    // The source with the higher precedence wins, by either name.
    let read = parse_settings("--corrupt-check-time 2m", &[("ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME", "1m")]);
    assert_eq!(read.value("corrupt-check-time"), "2m");
    let read = parse_settings("--experimental-corrupt-check-time 2m", &[("ETCD_CORRUPT_CHECK_TIME", "1m")]);
    assert_eq!(read.value("corrupt-check-time"), "2m");
    for flag in Flag::all() {
        let Effect::Older(newer) = flag.effect else { continue };
        let newer = Flag::named(newer).expect("the new flag exists");
        assert_eq!((flag.kind, flag.default), (newer.kind, newer.default), "{}", flag.name);
    }
    let read = parse_settings("--debug", &[]);
    assert_eq!(Config::read(&read).expect("valid").log.level, telemetry::LogLevel::Debug);
}

#[test]
fn unsupported_v2v3_flag_is_refused() {
    let refused = parse_config("--experimental-enable-v2v3=/v2").expect_err("it is refused");
    assert!(
        refused.starts_with("--experimental-enable-v2v3 is not supported: use --v2-bridge-prefix"),
        "{refused}"
    );
}

#[test]
fn sizes_and_times_may_have_units() {
    let read = parse_config("--max-request-bytes=2MiB --heartbeat-interval=50ms --election-timeout=1s")
        .expect("valid");
    assert_eq!(read.server.api.limits.request_bytes_max, 2 << 20);
    assert_eq!(
        (read.server.raft.heartbeat_interval.as_millis(), read.server.raft.election_timeout.as_millis()),
        (50, 1000)
    );
    let read = parse_config("--auth-token-ttl=5m --experimental-corrupt-check-time=1d").expect("valid");
    assert_eq!(
        (read.auth_token_ttl.as_secs(), read.server.checks.corrupt_check_time.map(|every| every.as_secs())),
        (300, Some(86_400))
    );
}

#[test]
fn log_flags_set_format_outputs_and_rotation() {
    let read = parse_config("--log-format=console --log-outputs=stdout,systemd/journal").expect("valid").log;
    assert_eq!(read.format, telemetry::LogFormat::Console);
    assert_eq!(read.outputs, [telemetry::LogOutput::Stdout, telemetry::LogOutput::Journal]);
    let read = parse_config("--enable-log-rotation --log-outputs=/a.log").expect("valid").log;
    assert_eq!(read.rotation.map(|rotation| rotation.file_bytes_max), Some(100 << 20));
    for outputs in ["stderr,/a.log", "a.log,stdout,stderr", "stderr,stdout", "systemd/journal"] {
        let read =
            parse_config(&format!("--enable-log-rotation --log-outputs={outputs}")).expect(outputs).log;
        assert!(read.rotation.is_some() && read.outputs.len() == outputs.split(',').count(), "{outputs}");
    }
    let twice = parse_config("--enable-log-rotation --log-outputs=/a.log,stderr,/a.log").expect("valid").log;
    assert_eq!(twice.outputs.len(), 2);
    for outputs in ["default", "stderr", "stdout", "/a.log,/b.log", "stderr,/a.log,/b.log"] {
        let refused =
            parse_config(&format!("--enable-log-rotation --log-outputs={outputs}")).expect_err(outputs);
        assert!(refused.starts_with("--log-outputs requires a single file path"), "{refused}");
    }
    let line = "--enable-log-rotation --log-outputs=/a.log --log-rotation-config-json={\"x\":1}";
    assert!(parse_config(line).is_err_and(|error| error.contains("unknown key \"x\"")));
}

#[test]
fn ignored_flags_and_unknown_variables_cause_notices() {
    let read = parse_settings(
        "--snapshot-count 5 --snapshot-count 6 --v=2 -force",
        &[("ETCD_NOSUCH", "1"), ("OTHER", "2")],
    );
    assert_eq!(read.notices.len(), 4);
    assert!(matches!(read.notices[0], Notice::FlagIgnored { name: "snapshot-count", .. }));
    let forgotten = |name| Notice::FlagForgotten { name };
    assert_eq!(read.notices[1..3], [forgotten("v"), forgotten("force")]);
    assert_eq!(read.notices[3], Notice::VariableUnknown { name: "ETCD_NOSUCH".into() });
}

#[test]
fn defaults_equal_those_of_a_single_etcd_member() {
    let config = parse_config("").expect("the defaults are valid");
    assert_eq!(
        (config.server.cluster.name.as_str(), config.data_dir.to_str()),
        ("default", Some("default.etcd"))
    );
    assert_eq!(
        (config.server.api.limits.request_bytes_max, config.server.api.limits.txn_ops_max),
        (1_572_864, 128)
    );
    assert_eq!(
        (config.server.raft.heartbeat_interval.as_millis(), config.server.raft.election_timeout.as_millis()),
        (100, 1000)
    );
    assert_eq!((config.startup.params.token.as_str(), config.startup.params.joins), ("etcd-cluster", false));
    assert_eq!(config.listen_client_urls[0].to_string(), "http://localhost:2379");
    assert_eq!(config.startup.params.source, InitialClusterSource::Alone);
    assert!(config.server.cluster.strict_reconfig_check && !config.server.cluster.force_new_cluster);
}

#[test]
fn protections_are_on_unless_their_flags_turn_them_off() {
    for (line, expect) in [
        ("", [true, true, true]),
        ("--require-v2-root=false", [false, true, true]),
        ("--refuse-growth=false", [true, false, true]),
        ("--strict-reconfig-check=false", [true, true, false]),
    ] {
        let server = parse_config(line).expect(line).server;
        let found =
            [server.auth.require_v2_root, server.memory.refuse_growth, server.cluster.strict_reconfig_check];
        assert_eq!(found, expect, "{line}");
    }
}

#[test]
fn peer_port_is_more_open_if_it_admits_callers_that_the_client_port_does_not() {
    let ca = "--trusted-ca-file=ca.pem --cert-file=a.pem --key-file=a.key";
    let both_cas =
        &format!("{ca} --peer-trusted-ca-file=ca.pem --peer-cert-file=a.pem --peer-key-file=a.key");
    for (client, peer, flags, expect) in [
        ("http://127.0.0.1", "http://127.0.0.1", "", false),
        ("http://0.0.0.0", "http://0.0.0.0", "", false),
        ("http://127.0.0.1", "http://0.0.0.0", "", true),
        ("http://127.0.0.1:1,http://10.0.0.1", "http://10.0.0.1", "", false),
        ("https://0.0.0.0", "http://127.0.0.1", ca, true),
        ("http://127.0.0.1:1,https://10.0.0.1", "http://10.0.0.1", ca, true),
        ("https://0.0.0.0", "https://0.0.0.0", both_cas, false),
    ] {
        let line = format!(
            "--listen-client-urls={client}:2379 --advertise-client-urls=http://a:2379 --listen-peer-urls={peer}:2380 {flags}"
        );
        assert_eq!(parse_config(&line).expect(&line).server.auth.is_peer_port_more_open, expect, "{line}");
    }
}

#[test]
fn conflicting_settings_get_etcd_error_texts() {
    let table = [
        (
            "--listen-client-urls=http://127.0.0.1:1",
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        (
            "--listen-peer-urls=http://example.com:1",
            "expected IP in URL for binding (http://example.com:1); --listen-peer-urls accepts IP addresses of this \
             machine, localhost, or 0.0.0.0 for all",
        ),
        (
            "--initial-advertise-peer-urls=http://:9999",
            "--initial-advertise-peer-urls \"http://:9999\" must be \"host:port\" (unexpected empty host (http://:9999))",
        ),
        ("--heartbeat-interval=0", "--heartbeat-interval must be >0 (set to 0ms)"),
        (
            "--election-timeout=100",
            "--election-timeout[100ms] should be at least as 5 times as --heartbeat-interval[100ms]",
        ),
        (
            "--election-timeout=50001",
            "--election-timeout[50001ms] is too long, and should be set less than 50000ms",
        ),
        ("--log-outputs=default,stderr", "multi logoutput for \"default\" is not supported yet"),
        (
            "--initial-advertise-peer-urls=unixs:///x",
            "--initial-advertise-peer-urls: unixs:///x is not supported; a Unix socket for members is a name in the \
             working directory, as in unix://m1:2380",
        ),
        ("--tls-min-version=TLS1.1", "unexpected TLS version \"TLS1.1\""),
        (
            "--tls-min-version=TLS1.3 --tls-max-version=TLS1.2",
            "min version (TLS1.3) is greater than max version (TLS1.2)",
        ),
        (
            "--tls-min-version=TLS1.3 --cipher-suites TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
            "cipher suites cannot be configured when only TLS1.3 is enabled",
        ),
        (
            "--peer-cert-allowed-cn a --peer-cert-allowed-hostname b",
            "AllowedCN and AllowedHostname are mutually exclusive (cn=\"a\", hostname=\"b\")",
        ),
    ];
    for (line, text) in table {
        assert_eq!(parse_config(line).map(|_| ()), Err(text.to_owned()), "{line}");
    }
}

#[test]
fn initial_cluster_comes_from_exactly_one_source() {
    let table = [
        ("", Ok(InitialClusterSource::Alone)),
        ("--initial-cluster a=http://h:1", Ok(InitialClusterSource::List("a=http://h:1".to_owned()))),
        ("--discovery http://h:1/x", Ok(InitialClusterSource::Discovery("http://h:1/x".to_owned()))),
        (
            "--discovery-srv example.com --discovery-srv-name blue",
            Ok(InitialClusterSource::Srv { domain: "example.com".to_owned(), suffix: "blue".to_owned() }),
        ),
        (
            "--discovery-srv example.com --initial-cluster a=http://h:1",
            Err(
                "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery\" or \
                 \"discovery-srv\"",
            ),
        ),
        (
            "--discovery http://h:1/x --discovery-proxy http://h:2 --initial-cluster=",
            Ok(InitialClusterSource::Discovery("http://h:1/x".to_owned())),
        ),
        ("--proxy on", Err("--proxy=on starts a v2 proxy, which has no member configuration")),
    ];
    for (line, expect) in table {
        let initial = parse_config(line).map(|config| config.startup.params.source);
        assert_eq!(initial, expect.map_err(str::to_owned), "{line}");
    }
}

#[test]
fn durations_parse_as_in_go() {
    for (word, expect_ms) in [
        ("0", None),
        ("0s", None),
        ("90s", Some(90_000)),
        ("1h30m", Some(5_400_000)),
        ("1.5s", Some(1500)),
        ("2ms", Some(2)),
    ] {
        let config = parse_config(&format!("--experimental-corrupt-check-time={word}")).expect(word);
        assert_eq!(
            config.server.checks.corrupt_check_time.map(|every| every.as_millis()),
            expect_ms,
            "{word}"
        );
    }
    for word in ["x", "5", "-1s", "", "s"] {
        let text = format!("invalid value {word:?} for flag -corrupt-check-time: parse error");
        assert_usage_error(&format!("--corrupt-check-time={word}"), &text);
    }
    let both = parse_config("--corrupt-check-time 1s --experimental-corrupt-check-time 1s")
        .expect_err("both names are set");
    assert!(
        both.starts_with("cannot set --experimental-corrupt-check-time and --corrupt-check-time"),
        "{both}"
    );
}

fn assert_usage_error(line: &str, text: &str) {
    let Err(refused @ CommandLineError::Usage { .. }) = parse_command_line(line, &[]) else {
        panic!("{line} is accepted")
    };
    assert_eq!(refused.to_string(), text, "{line}");
}

fn assert_verify_error(line: &str, environment: &[(&str, &str)], text: &str) {
    assert_eq!(
        parse_command_line(line, environment),
        Err(CommandLineError::Verify(text.to_owned())),
        "{line}"
    );
}

#[test]
fn lease_checkpoints_are_on_unless_they_are_turned_off() {
    for (line, is_on) in [
        ("", true),
        ("--experimental-enable-lease-checkpoint-persist", true),
        ("--feature-gates=LeaseCheckpointPersist=true", true),
        ("--experimental-enable-lease-checkpoint=false", false),
        ("--feature-gates=AllAlpha=false", false),
        ("--feature-gates=AllAlpha=false --experimental-enable-lease-checkpoint", true),
        ("--feature-gates=AllAlpha=true --experimental-enable-lease-checkpoint=false", true),
    ] {
        assert_eq!(
            parse_config(line).expect(line).server.api.lease_checkpoint_interval.is_some(),
            is_on,
            "{line}"
        );
    }
}

#[test]
fn feature_gates_replace_experimental_flags() {
    let gated = |gates: &str| parse_config(&format!("--feature-gates={gates}"));
    assert!(
        gated("LeaseCheckpoint=true,LeaseCheckpointPersist=true")
            .expect("both")
            .server
            .api
            .lease_checkpoint_interval
            .is_some()
    );
    assert!(gated("LeaseCheckpoint=false").expect("disabled").server.api.lease_checkpoint_interval.is_none());
    assert!(gated("InitialCorruptCheck=true").expect("one").server.checks.initial_corrupt_check);
    assert_eq!(
        gated("LeaseCheckpoint=false,LeaseCheckpointPersist=true").expect_err("one gate without the other"),
        "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint"
    );
    let both = "--feature-gates=LeaseCheckpoint=true --experimental-enable-lease-checkpoint=false";
    assert_eq!(
        parse_config(both).expect_err("both names are set"),
        "cannot specify both flags: --experimental-enable-lease-checkpoint=false and \
         --feature-gates=LeaseCheckpoint=true at the same time, please just use --feature-gates=LeaseCheckpoint=true"
    );
    let text = "invalid value \"Nope=true\" for flag -feature-gates: unrecognized feature gate: Nope";
    assert_usage_error("--feature-gates=Nope=true", text);
    let given = parse_settings("", &[("ETCD_FEATURE_GATES", "LeaseCheckpoint=true")]);
    assert!(Config::read(&given).expect("a variable").server.api.lease_checkpoint_interval.is_some());
}

#[test]
fn zero_empty_and_repeated_values_behave_as_in_etcd() {
    for (line, same_as) in [
        ("--max-concurrent-streams=0 --auth-token-ttl=0 --warning-unary-request-duration=0s", ""),
        ("--auto-compaction-mode= --log-level= --log-outputs= --logger= --metrics= --initial-cluster=", ""),
        ("--debug --log-level=info", "--debug"),
        ("--ca-file= --trusted-ca-file=ca.pem", "--trusted-ca-file=ca.pem"),
        ("--listen-peer-urls= --listen-metrics-urls=", ""),
        ("--snapshot-count=1 --snapshot-count=10_000", "--snapshot-count=10000"),
        ("--grpc-keepalive-timeout=0", "--grpc-keepalive-interval=0"),
        (
            "--feature-gates=LeaseCheckpoint=true --feature-gates=InitialCorruptCheck=true",
            "--feature-gates=LeaseCheckpoint=true,InitialCorruptCheck=true",
        ),
        ("--ca-file=ca.pem --trusted-ca-file=ca.pem", "--trusted-ca-file=ca.pem"),
    ] {
        let [one, other] = [line, same_as].map(|line| format!("{:?}", parse_config(line).expect(line)));
        assert_eq!(one, other, "{line}");
    }
}
