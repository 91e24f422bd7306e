//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use clap::builder::PossibleValuesParser;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use testbed::small_machine::MachineLimits;

use crate::compare::{
    BenchSuite, Conditions, DowntimeSettings, FIRST_MIXED_SEED, FeatureSettings, MIXED_SEED_COUNT,
    ProxySettings, RowSizes, SYSTEM_NAMES, Seed, SeedSettings, Settings, SitesSettings, feature_names,
    headline_line_names, row_names, scenario_names, training_settings,
};
use crate::floor;
use crate::load::{CONNECTIONS, EndCondition, LoadPlan};
use crate::stream::{FanoutScenario, SCENARIOS, TargetServer};
use crate::workload::{LoadKind, WorkloadSpec};

/// A command with its settings.
pub(crate) enum BenchCommand {
    /// A run of the load generator.
    Load {
        /// The settings of the run.
        plan: LoadPlan,
        /// Whether the keys that the workload reads are written first.
        prepare: bool,
        /// The file for the result; standard output if `None`.
        out: Option<String>,
    },
    /// A scenario with streams.
    Stream {
        /// The scenario.
        scenario: FanoutScenario,
        /// The server.
        target: TargetServer,
        /// All counts are divided by this.
        scale: u64,
        /// The file for the result; standard output if `None`.
        out: Option<String>,
    },
    /// A comparison of servers.
    Compare(Box<Settings>),
    /// A comparison of each feature.
    Features(FeatureSettings),
    /// A comparison of gRPC proxies.
    Proxy(ProxySettings),
    /// The lag of a standby site, and the delay of writes in a switchover.
    Sites(SitesSettings),
    /// The pause of a swap from etcd.
    Swap(DowntimeSettings),
    /// The server that the headline suite measures as the floor.
    Floor,
}

/// Parses the command line. Help and errors exit the process.
pub(crate) fn parse() -> Result<BenchCommand> {
    let matches = cli_definition().get_matches();
    match matches.subcommand() {
        Some(("load", matches)) => parse_load_args(matches),
        Some(("stream", matches)) => parse_stream_args(matches),
        Some(("compare", matches)) => parse_compare_args(matches).map(Box::new).map(BenchCommand::Compare),
        Some(("features", matches)) => parse_features_args(matches).map(BenchCommand::Features),
        Some(("overload", matches)) => parse_overload_args(matches).map(Box::new).map(BenchCommand::Compare),
        Some(("size", matches)) => parse_size_args(matches).map(Box::new).map(BenchCommand::Compare),
        Some(("machines", matches)) => parse_machines_args(matches).map(Box::new).map(BenchCommand::Compare),
        Some(("train", matches)) => Ok(BenchCommand::Compare(Box::new(training_settings(
            matches.get_one::<String>("kvorum").map(PathBuf::from),
        )))),
        Some((floor::COMMAND, _)) => Ok(BenchCommand::Floor),
        Some(("proxy", matches)) => Ok(BenchCommand::Proxy(ProxySettings {
            systems: comma_separated_values(matches, "systems"),
            kvorum: matches.get_one::<String>("kvorum").map(PathBuf::from),
            rounds: matches.get_one::<u64>("rounds").copied().unwrap_or(1),
        })),
        Some(("sites", matches)) => {
            let number = |name| matches.get_one::<u64>(name).copied().unwrap_or(1);
            Ok(BenchCommand::Sites(SitesSettings {
                kvorum: matches.get_one::<String>("kvorum").map(PathBuf::from),
                dir: matches.get_one::<String>("dir").map_or_default(PathBuf::from),
                rate: number("rate") as u32,
                duration: Duration::from_secs(number("seconds")),
                rounds: number("rounds"),
            }))
        }
        Some(("swap", matches)) => Ok(BenchCommand::Swap(DowntimeSettings {
            systems: comma_separated_values(matches, "systems"),
            kvorum: matches.get_one::<String>("kvorum").map(PathBuf::from),
            disk: matches.get_one::<String>("dir").map_or_default(PathBuf::from),
            bytes: matches.get_one::<u64>("megabytes").copied().unwrap_or(1).saturating_mul(1_000_000),
        })),
        _ => bail!("a command is required, see --help"),
    }
}

fn cli_definition() -> Command {
    Command::new("bench")
        .about("Load and comparison benchmarks for etcd's API")
        .subcommand_required(true)
        .subcommand(load_command())
        .subcommand(stream_command())
        .subcommand(features_command())
        .subcommand(compare_command())
        .subcommand(overload_command())
        .subcommand(size_command())
        .subcommand(machines_command())
        .subcommand(train_command())
        .subcommand(Command::new(floor::COMMAND).hide(true))
        .subcommand(proxy_command())
        .subcommand(sites_command())
        .subcommand(swap_command())
}

fn number_arg(name: &'static str, default: &'static str, help: &'static str) -> Arg {
    Arg::new(name)
        .long(name)
        .value_name("N")
        .default_value(default)
        .value_parser(value_parser!(u64))
        .help(help)
}

/// A number from 1 to `max` without a default.
fn optional_number_arg(name: &'static str, unit: &'static str, max: u64, help: &'static str) -> Arg {
    text_arg(name, unit, help).value_parser(value_parser!(u64).range(1..=max))
}

fn seconds_arg(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name("SECONDS").value_parser(value_parser!(f64)).help(help)
}

fn flag_arg(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

fn text_arg(name: &'static str, value: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(value).help(help)
}

fn load_command() -> Command {
    let workloads = PossibleValuesParser::new(LoadKind::ALL.map(|(name, _)| name));
    Command::new("load")
        .about("Creates load on a server; the result is JSON")
        .arg(Arg::new("workload").required(true).value_parser(workloads))
        .arg(
            text_arg(
                "endpoint",
                "HOST:PORT",
                "The servers' client addresses, used by the connections in turn",
            )
            .default_value("127.0.0.1:2379"),
        )
        .arg(number_arg("clients", "64", "Concurrent callers"))
        .arg(
            Arg::new("conns")
                .long("conns")
                .value_name("N")
                .value_parser(value_parser!(u64))
                .help("Number of shared connections [default: 8 or fewer; HTTP/1.1: one per client]"),
        )
        .arg(Arg::new("rate").long("rate").value_name("PER_SECOND").value_parser(value_parser!(f64)).help(
            "Open loop: calls start at this rate, and latency is measured from the time when a call is due",
        ))
        .arg(seconds_arg("duration", "Measured time [default: 10]").conflicts_with("total"))
        .arg(seconds_arg("warm-up", "Load before the measurement").default_value("1"))
        .arg(
            Arg::new("total")
                .long("total")
                .value_name("CALLS")
                .value_parser(value_parser!(u64))
                .help("Stop after this number of calls, without warm-up"),
        )
        .arg(number_arg("keys", "10000", "Number of keys; range and fill use all of them"))
        .arg(number_arg("key-size", "8", "Size of a key in bytes"))
        .arg(number_arg("value-size", "256", "Size of a value in bytes"))
        .arg(flag_arg("compressible", "Values compress to half, instead of being random"))
        .arg(number_arg("seed", "1", "Seed of the random numbers"))
        .arg(
            Arg::new("server-pid")
                .long("server-pid")
                .value_name("PID")
                .value_delimiter(',')
                .value_parser(value_parser!(u32))
                .help("Measure the CPU time of these processes"),
        )
        .arg(flag_arg("no-prepare", "Do not write the keys that the workload reads"))
        .arg(flag_arg("quiet", "Do not print progress"))
        .arg(text_arg("out", "FILE", "Write the result to this file instead of standard output"))
}

fn stream_command() -> Command {
    let names = PossibleValuesParser::new(SCENARIOS.map(|(name, _)| name));
    Command::new("stream")
        .about("Runs a scenario with watches on a new server; the result is JSON")
        .arg(Arg::new("scenario").required(true).value_parser(names))
        .arg(text_arg("endpoint", "HOST:PORT", "The server's client address").default_value("127.0.0.1:2379"))
        .arg(
            Arg::new("server-pid")
                .long("server-pid")
                .value_name("PID")
                .required(true)
                .value_parser(value_parser!(u32))
                .help("The server's process id, to measure CPU time and memory"),
        )
        .arg(scale_arg())
        .arg(text_arg("out", "FILE", "Write the result to this file instead of standard output"))
}

fn scale_arg() -> Arg {
    number_arg(
        "scale",
        "1",
        "Divide the counts of streaming scenarios and the headline suite's large database, for a quick look",
    )
    .value_parser(value_parser!(u64).range(1..=1000))
}

fn parse_stream_args(matches: &ArgMatches) -> Result<BenchCommand> {
    let word = |name: &str| matches.get_one::<String>(name).cloned();
    let scenario =
        word("scenario").and_then(|name| FanoutScenario::from_name(&name)).context("an unknown scenario")?;
    let target = TargetServer {
        authority: word("endpoint").unwrap_or_default(),
        pid: matches.get_one::<u32>("server-pid").copied().context("--server-pid is required")?,
    };
    let scale = matches.get_one::<u64>("scale").copied().unwrap_or(1);
    Ok(BenchCommand::Stream { scenario, target, scale, out: word("out") })
}

fn comma_separated_values(matches: &ArgMatches, name: &str) -> Vec<String> {
    let names = matches.get_one::<String>(name).map_or("", String::as_str);
    names.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

fn parse_load_args(matches: &ArgMatches) -> Result<BenchCommand> {
    let number = |name: &str| matches.get_one::<u64>(name).copied();
    let count = |name: &str| number(name).and_then(|value| usize::try_from(value).ok()).unwrap_or(0);
    let real = |name: &str| matches.get_one::<f64>(name).copied();
    let word = |name: &str| matches.get_one::<String>(name).cloned();
    let kind = word("workload").and_then(|name| LoadKind::from_name(&name)).context("an unknown workload")?;
    let workload = WorkloadSpec {
        kind,
        keys: number("keys").unwrap_or(0),
        key_bytes: count("key-size"),
        value_bytes: count("value-size"),
        compressible: matches.get_flag("compressible"),
        clients: count("clients"),
        seed: number("seed").unwrap_or(1),
        endpoints: comma_separated_values(matches, "endpoint"),
    };
    validate_workload(&workload)?;
    let rate = real("rate");
    ensure!(
        rate.is_none_or(|rate| rate > 0.0 && rate <= 10e6),
        "--rate must be above zero, at most ten million"
    );
    let span = |name: &str, default: f64| {
        Duration::try_from_secs_f64(real(name).unwrap_or(default)).with_context(|| format!("a bad --{name}"))
    };
    let until = match number("total") {
        Some(calls) => EndCondition::Calls(calls),
        None if kind.is_prefill() => {
            ensure!(
                real("duration").is_none(),
                "a fill ends when all keys are written, so --duration has no effect"
            );
            EndCondition::Calls(u64::MAX)
        }
        None => EndCondition::Elapsed { warm_up: span("warm-up", 1.0)?, measured: span("duration", 10.0)? },
    };
    let plan = LoadPlan {
        connections: number("conns").map_or(CONNECTIONS, |conns| conns as usize),
        workload,
        rate,
        until,
        show_progress: !matches.get_flag("quiet"),
        server_pids: matches.get_many("server-pid").map_or_default(|pids| pids.copied().collect()),
    };
    Ok(BenchCommand::Load { plan, prepare: !matches.get_flag("no-prepare"), out: word("out") })
}

fn validate_workload(spec: &WorkloadSpec) -> Result<()> {
    ensure!((2..=4096).contains(&spec.key_bytes), "--key-size must be 2 to 4096: a letter and digits");
    let digits = u32::try_from(spec.key_bytes - 1).unwrap_or(19).min(19);
    ensure!((1..=10u64.pow(digits)).contains(&spec.keys), "--key-size is too small for this number of keys");
    ensure!(spec.value_bytes <= 48 << 10, "--value-size must be at most 48 KiB");
    ensure!((1..=20_000).contains(&spec.clients), "--clients must be 1 to 20000");
    Ok(())
}

fn systems_arg() -> Arg {
    text_arg("systems", "NAMES", SYSTEM_NAMES).default_value("kvorum,etcd")
}

fn kvorum_flag_arg() -> Arg {
    text_arg("kvorum-flag", "FLAG", "A flag for every Kvorum, as --NAME=VALUE; can be repeated")
        .action(ArgAction::Append)
        .allow_hyphen_values(true)
}

fn kvorum_flags(matches: &ArgMatches) -> Vec<String> {
    matches.get_many("kvorum-flag").map_or_default(|flags| flags.cloned().collect())
}

fn features_command() -> Command {
    Command::new("features")
        .about("Runs each feature beside etcd or another build, compares the answers, and prints the worst line first")
        .arg(systems_arg())
        .arg(text_arg("kvorum", "PATH", "The kvorum program, with kvorumctl next to it [default: next to this program]"))
        .arg(
            text_arg("only", "WORDS", "Only the lines whose names contain all of these words; can be repeated")
                .action(ArgAction::Append)
                .allow_hyphen_values(true),
        )
        .arg(flag_arg("list", "Only print the names of the lines"))
        .arg(text_arg("lines", "FILE", "Read the lines from this file [default: those of bench/features.toml]"))
        .arg(number_arg("seed", "1", "Varies the sizes, keys and values"))
        .arg(number_arg("rounds", "3", "Turns of each system in a line; the median counts").value_parser(value_parser!(u64).range(1..=99)))
        .arg(seconds_arg("duration", "Time of a turn of the slower system").default_value("0.05"))
        .arg(text_arg("scale", "FACTOR", "Multiplies the counts of the large inputs").value_parser(value_parser!(f64)).default_value("1"))
        .arg(flag_arg("growth", "Measure the large inputs also at a tenth of their size, and fail if a cost grows faster than they do"))
        .arg(text_arg("dir", "FOLDER", "Folder for the data, on a real disk").default_value("/var/tmp"))
}

fn parse_features_args(matches: &ArgMatches) -> Result<FeatureSettings> {
    let path = |name: &str| matches.get_one::<String>(name).map(PathBuf::from);
    let number = |name: &str| matches.get_one::<u64>(name).copied().context("each number has a default");
    let real = |name: &str| matches.get_one::<f64>(name).copied().context("each number has a default");
    let (seconds, scale) = (real("duration")?, real("scale")?);
    ensure!((0.01..=60.0).contains(&seconds), "--duration must be 0.01 to 60");
    ensure!((0.01..=20.0).contains(&scale), "--scale must be 0.01 to 20");
    Ok(FeatureSettings {
        systems: comma_separated_values(matches, "systems"),
        kvorum: path("kvorum"),
        lines: path("lines"),
        filters: matches.get_many("only").map_or_default(|filters| filters.cloned().collect()),
        is_listing: matches.get_flag("list"),
        seed: number("seed")?,
        rounds: number("rounds")? as usize,
        turn: Duration::from_secs_f64(seconds),
        scale,
        checks_growth: matches.get_flag("growth"),
        dir: path("dir").unwrap_or_default(),
    })
}

fn compare_command() -> Command {
    Command::new("compare")
        .about("Compares etcd and Kvorum, as single servers or clusters, with the same load")
        .arg(flag_arg("quick", "Two seconds per measurement, one round"))
        .arg(
            text_arg("suite", "NAME", "Measure a suite instead of groups")
                .value_parser(PossibleValuesParser::new(BenchSuite::ALL.map(BenchSuite::name)))
                .conflicts_with_all(["cluster", "at", "million"]),
        )
        .arg(systems_arg())
        .arg(text_arg("media", "NAMES", "Any of tmpfs, disk [default: both, disk for a suite]"))
        .arg(text_arg("only", "GROUPS", "Any of put, read, txn, json, v2, million, watch; for clusters: put, read, join; for headline: its lines; for background: its seeds or their kinds [default: all]"))
        .arg(
            number_arg("cluster", "1", "Members per cluster; 1 compares single servers")
                .value_parser(value_parser!(u64).range(1..=7)),
        )
        .arg(text_arg("at", "PLACES", "Where the clients of a cluster connect: all to the leader, or spread over the members [default: leader,spread]"))
        .arg(text_arg("kvorum", "PATH", "The kvorum program [default: next to this program]"))
        .arg(kvorum_flag_arg())
        .arg(optional_number_arg("memory-limit", "MIB", 1 << 20, "Memory of each member in MiB; needs root"))
        .arg(optional_number_arg("disk-rate", "MB", 10_000, "Each member gets a volume that writes this many MB/s; needs root"))
        .arg(optional_number_arg("client-delay", "MS", 1000, "Time of a round trip between a client and a member"))
        .arg(optional_number_arg("peer-delay", "MS", 1000, "Time of a round trip between two members"))
        .arg(text_arg("dir", "FOLDER", "A folder on the real disk").default_value("/var/tmp"))
        .arg(
            Arg::new("rounds")
                .long("rounds")
                .value_name("N")
                .value_parser(value_parser!(u64).range(1..=99))
                .help("Number of repetitions; the table shows medians [default: 3, quick 1]"),
        )
        .arg(seconds_arg("duration", "Duration of each measurement [default: 5; quick and headline 2, cold-reads 4, kubernetes 12]"))
        .arg(
            number_arg("megabytes", "200,2000", "Data sizes of the kubernetes suite, in MB")
                .value_delimiter(',')
                .value_parser(value_parser!(u64).range(1..=50_000)),
        )
        .arg(
            number_arg("rate", "300", "Requests per second in the kubernetes suite")
                .value_parser(value_parser!(u64).range(10..=100_000)),
        )
        .args(seed_args())
        .arg(number_arg("million", "1000000", "Number of keys in the groups million and join"))
        .arg(scale_arg())
        .arg(text_arg("results", "FOLDER", "Folder for the result files").default_value("bench/results"))
        .arg(text_arg("label", "NAME", "Name of the result files [default: the suite, or full, quick, clusterN-full …]"))
}

/// The flags of the background suite.
fn seed_args() -> [Arg; 6] {
    [
        text_arg("seed", "SEED", "The background suite runs consecutive seeds from this one, such as 500 or xfs-10 [default with --seeds: 20721]")
            .value_parser(value_parser!(Seed))
            .conflicts_with("only"),
        optional_number_arg("seeds", "N", 10_000, "Number of those seeds [default with --seed: 20]").conflicts_with("only"),
        optional_number_arg("parallel", "N", 64, "How many of its seeds run at the same time [default: 2]"),
        text_arg("without", "FEATURES", "Leave these features out of its mixed seeds, to find the cause of a flag")
            .value_delimiter(',')
            .value_parser(PossibleValuesParser::new(feature_names())),
        flag_arg("both-ways", "Let it also flag the second system against the first"),
        flag_arg("dry-run", "Only print what its seeds draw"),
    ]
}

fn parse_seed_args(matches: &ArgMatches, listed: &[String]) -> Result<SeedSettings> {
    for name in
        ["media", "memory-limit", "disk-rate", "client-delay", "peer-delay", "rounds", "duration", "quick"]
    {
        ensure!(
            !is_given(matches, name),
            "the background suite has no --{name}: its seeds draw the machine and the work"
        );
    }
    let seeds = match (matches.get_one::<Seed>("seed").copied(), matches.get_one::<u64>("seeds").copied()) {
        (None, None) if listed.is_empty() => Seed::defaults(),
        (None, None) => Seed::parse_list(listed)?,
        (first, count) => first.unwrap_or(FIRST_MIXED_SEED).and_following(count.unwrap_or(MIXED_SEED_COUNT)),
    };
    Ok(SeedSettings {
        seeds,
        parallel: matches.get_one::<u64>("parallel").map_or(2, |count| *count as usize),
        without: matches.get_many("without").map_or_default(|names| names.cloned().collect()),
        is_both_ways: matches.get_flag("both-ways"),
        is_dry_run: matches.get_flag("dry-run"),
    })
}

fn is_given(matches: &ArgMatches, name: &str) -> bool {
    matches.value_source(name) == Some(ValueSource::CommandLine)
}

fn parse_conditions(matches: &ArgMatches) -> Conditions {
    let number = |name: &str| matches.get_one::<u64>(name).copied();
    Conditions {
        limits: MachineLimits {
            memory_bytes: number("memory-limit").map(|mebibytes| mebibytes << 20),
            disk_bytes_per_second: number("disk-rate").map(|megabytes| megabytes * 1_000_000),
        },
        client_delay: number("client-delay").map(Duration::from_millis),
        peer_delay: number("peer-delay").map(Duration::from_millis),
    }
}

fn parse_compare_args(matches: &ArgMatches) -> Result<Settings> {
    let word = |name: &str| matches.get_one::<String>(name).cloned();
    let quick = matches.get_flag("quick");
    let suite = BenchSuite::ALL.into_iter().find(|suite| word("suite").as_deref() == Some(suite.name()));
    let seconds = match (quick, suite) {
        (true, _) | (_, Some(BenchSuite::Headline)) => 2.0,
        (_, Some(BenchSuite::ColdReads)) => 4.0,
        (_, Some(BenchSuite::Kubernetes)) => 12.0,
        _ => 5.0,
    };
    let measured = matches.get_one::<f64>("duration").copied().unwrap_or(seconds);
    let media = match (matches.contains_id("media"), suite) {
        (true, _) => comma_separated_values(matches, "media"),
        (false, Some(_)) => vec!["disk".to_owned()],
        (false, None) => vec!["tmpfs".to_owned(), "disk".to_owned()],
    };
    let million = matches.get_one::<u64>("million").copied().unwrap_or(1_000_000);
    ensure!((1000..=10_000_000).contains(&million), "--million must be 1000 to 10000000");
    let members = matches.get_one::<u64>("cluster").map_or(1, |&members| members as usize);
    let thorough = if quick { "quick" } else { "full" };
    let profile = if members == 1 { thorough.to_owned() } else { format!("cluster{members}-{thorough}") };
    let mut only = comma_separated_values(matches, "only");
    let mut background = SeedSettings::default();
    if suite == Some(BenchSuite::Background) {
        background = parse_seed_args(matches, &std::mem::take(&mut only))?;
    } else if let Some(flag) = seed_args().iter().find(|flag| is_given(matches, flag.get_id().as_str())) {
        bail!("only the background suite has --{}", flag.get_id());
    }
    let (case_groups, loads) = if suite.is_some() { (Vec::new(), only) } else { (only, Vec::new()) };
    for name in &loads {
        ensure!(
            suite == Some(BenchSuite::Headline),
            "among the suites, only headline and background have --only"
        );
        let names = headline_line_names();
        ensure!(names.contains(&name.as_str()), "unknown line {name}: use one of {}", names.join(", "));
    }
    Ok(Settings {
        profile: word("label").or_else(|| word("suite")).unwrap_or(profile),
        suite,
        megabytes: matches.get_many("megabytes").map_or_default(|sizes| sizes.copied().collect()),
        rate: matches.get_one::<u64>("rate").copied().context("--rate has a default")?,
        loads,
        systems: comma_separated_values(matches, "systems"),
        media,
        case_groups,
        members,
        routings: comma_separated_values(matches, "at"),
        kvorum: word("kvorum").map(PathBuf::from),
        disk: PathBuf::from(word("dir").unwrap_or_default()),
        rounds: matches.get_one::<u64>("rounds").copied().unwrap_or(if quick { 1 } else { 3 }),
        duration: Duration::try_from_secs_f64(measured).context("a bad --duration")?,
        keys: million,
        value_bytes: 256,
        kvorum_flags: kvorum_flags(matches),
        kvorumctl: None,
        conditions: parse_conditions(matches),
        row_sizes: RowSizes::default(),
        background,
        scale: matches.get_one::<u64>("scale").copied().unwrap_or(1),
        results: PathBuf::from(word("results").unwrap_or_default()),
    })
}

fn overload_command() -> Command {
    Command::new("overload")
        .about("Compares clusters under overload by noisy clients, and what a quiet client notices")
        .arg(systems_arg())
        .arg(
            text_arg("only", "LOADS", "The loads to run [default: all]")
                .value_delimiter(',')
                .value_parser(PossibleValuesParser::new(scenario_names())),
        )
        .arg(seconds_arg("duration", "How long the noisy clients start calls").default_value("8"))
        .arg(
            number_arg("rounds", "1", "Number of repetitions").value_parser(value_parser!(u64).range(1..=99)),
        )
        .arg(text_arg("kvorum", "PATH", "The kvorum program [default: next to this program]"))
        .arg(text_arg("dir", "FOLDER", "Folder for the data, on a real disk").default_value("/var/tmp"))
        .arg(text_arg("results", "FOLDER", "Folder for the result files").default_value("bench/results"))
        .arg(text_arg("label", "NAME", "Name of the result files").default_value(BenchSuite::Overload.name()))
}

fn parse_overload_args(matches: &ArgMatches) -> Result<Settings> {
    let word = |name: &str| matches.get_one::<String>(name).cloned();
    let measured = matches.get_one::<f64>("duration").copied().context("--duration has a default")?;
    ensure!((0.1..=600.0).contains(&measured), "--duration must be 0.1 to 600");
    Ok(Settings {
        profile: word("label").unwrap_or_default(),
        suite: Some(BenchSuite::Overload),
        systems: comma_separated_values(matches, "systems"),
        loads: matches.get_many("only").map_or_default(|names| names.cloned().collect()),
        media: vec!["disk".to_owned()],
        members: 1,
        kvorum: word("kvorum").map(PathBuf::from),
        disk: PathBuf::from(word("dir").unwrap_or_default()),
        rounds: matches.get_one::<u64>("rounds").copied().unwrap_or(1),
        duration: Duration::from_secs_f64(measured),
        results: PathBuf::from(word("results").unwrap_or_default()),
        ..Settings::default()
    })
}

fn size_command() -> Command {
    Command::new("size")
        .about("Measures every operation whose cost grows with the data, on one large cluster")
        .arg(systems_arg().default_value("kvorum"))
        .arg(
            number_arg("keys", "1000000", "Number of keys")
                .value_parser(value_parser!(u64).range(1000..=999_999_999)),
        )
        .arg(
            number_arg("value-size", "256", "Size of a value in bytes")
                .value_parser(value_parser!(u64).range(16..=100_000)),
        )
        .arg(
            number_arg("members", "3", "Members of the cluster")
                .value_parser(value_parser!(u64).range(1..=7)),
        )
        .arg(seconds_arg("duration", "Duration of each phase of reads or overwrites").default_value("5"))
        .arg(text_arg("kvorum", "PATH", "The kvorum program [default: next to this program]"))
        .arg(text_arg(
            "kvorumctl",
            "PATH",
            "The kvorumctl program, for the restore [default: next to kvorum]",
        ))
        .arg(kvorum_flag_arg())
        .arg(text_arg("dir", "FOLDER", "Folder for the data, on a real disk").default_value("/var/tmp"))
        .arg(text_arg("results", "FOLDER", "Folder for the result files").default_value("bench/results"))
        .arg(text_arg("label", "NAME", "Name of the result files").default_value(BenchSuite::Size.name()))
}

fn parse_size_args(matches: &ArgMatches) -> Result<Settings> {
    let word = |name: &str| matches.get_one::<String>(name).cloned();
    let number = |name: &str| matches.get_one::<u64>(name).copied().context("each number has a default");
    let measured = matches.get_one::<f64>("duration").copied().context("--duration has a default")?;
    ensure!((0.1..=600.0).contains(&measured), "--duration must be 0.1 to 600");
    Ok(Settings {
        profile: word("label").unwrap_or_default(),
        suite: Some(BenchSuite::Size),
        systems: comma_separated_values(matches, "systems"),
        media: vec!["disk".to_owned()],
        keys: number("keys")?,
        value_bytes: number("value-size")?,
        members: number("members")? as usize,
        kvorum: word("kvorum").map(PathBuf::from),
        kvorumctl: word("kvorumctl").map(PathBuf::from),
        kvorum_flags: kvorum_flags(matches),
        disk: PathBuf::from(word("dir").unwrap_or_default()),
        rounds: 1,
        duration: Duration::from_secs_f64(measured),
        results: PathBuf::from(word("results").unwrap_or_default()),
        ..Settings::default()
    })
}

fn machines_command() -> Command {
    Command::new("machines")
        .about("Compares servers with little memory, on slow volumes and over delayed links")
        .arg(systems_arg())
        .arg(
            text_arg("only", "ROWS", "The rows to run [default: all but large-database and bulk-*]")
                .value_delimiter(',')
                .value_parser(PossibleValuesParser::new(row_names())),
        )
        .arg(seconds_arg(
            "duration",
            "Duration of the writes [default: slow-disk 45, compaction 15, elections 90]",
        ))
        .arg(optional_number_arg(
            "passes",
            "N",
            100,
            "Passes of the rows with a memory limit [default: 12, large-database 2]",
        ))
        .arg(
            number_arg("megabytes", "2000", "Data size of large-database, in MB")
                .value_parser(value_parser!(u64).range(10..=4000)),
        )
        .arg(
            number_arg("rounds", "1", "Number of repetitions").value_parser(value_parser!(u64).range(1..=99)),
        )
        .arg(text_arg("kvorum", "PATH", "The kvorum program [default: next to this program]"))
        .arg(kvorum_flag_arg())
        .arg(text_arg("dir", "FOLDER", "Folder for the data, on a real disk").default_value("/var/tmp"))
        .arg(text_arg("results", "FOLDER", "Folder for the result files").default_value("bench/results"))
        .arg(text_arg(
            "label",
            "NAME",
            "Name of the result files [default: machines, followed by the rows of --only]",
        ))
}

fn parse_machines_args(matches: &ArgMatches) -> Result<Settings> {
    let word = |name: &str| matches.get_one::<String>(name).cloned();
    let number = |name: &str| matches.get_one::<u64>(name).copied();
    let seconds = matches.get_one::<f64>("duration").copied();
    ensure!(seconds.is_none_or(|seconds| (0.1..=600.0).contains(&seconds)), "--duration must be 0.1 to 600");
    let rows: Vec<String> = matches.get_many("only").map_or_default(|names| names.cloned().collect());
    // Processes that measure different rows at the same time must not overwrite each other's files.
    let mut label = vec![BenchSuite::Machines.name()];
    label.extend(rows.iter().map(String::as_str));
    let profile = word("label").unwrap_or_else(|| label.join("-"));
    Ok(Settings {
        profile,
        suite: Some(BenchSuite::Machines),
        systems: comma_separated_values(matches, "systems"),
        loads: rows,
        row_sizes: RowSizes {
            duration: seconds.map(Duration::from_secs_f64),
            passes: number("passes"),
            megabytes: number("megabytes").context("--megabytes has a default")?,
        },
        media: vec!["disk".to_owned()],
        members: 1,
        kvorum: word("kvorum").map(PathBuf::from),
        kvorum_flags: kvorum_flags(matches),
        disk: PathBuf::from(word("dir").unwrap_or_default()),
        rounds: number("rounds").unwrap_or(1),
        results: PathBuf::from(word("results").unwrap_or_default()),
        ..Settings::default()
    })
}

fn train_command() -> Command {
    Command::new("train")
        .about("Runs a short mix of loads on a Kvorum that is instrumented for profile-guided optimization")
        .arg(text_arg("kvorum", "PATH", "The kvorum program [default: next to this program]"))
}

fn proxy_command() -> Command {
    Command::new("proxy")
        .about("Compares gRPC proxies with 10,000 watchers of one prefix")
        .arg(systems_arg())
        .arg(text_arg("kvorum", "PATH", "The kvorum program [default: next to this program]"))
        .arg(
            number_arg("rounds", "3", "Number of repetitions").value_parser(value_parser!(u64).range(1..=99)),
        )
}

fn sites_command() -> Command {
    let number = |name, default, help| {
        number_arg(name, default, help).value_parser(value_parser!(u64).range(1..=100_000))
    };
    Command::new("sites")
        .about("Measures the lag of a standby site 80 ms away, and how long a switchover delays writes")
        .arg(text_arg(
            "kvorum",
            "PATH",
            "The kvorum program, with kvorumctl next to it [default: next to this program]",
        ))
        .arg(text_arg("dir", "FOLDER", "Folder for the data").default_value("/var/tmp"))
        .arg(number("rate", "2000", "Puts per second while the lag is measured"))
        .arg(number("seconds", "30", "How long the lag is measured"))
        .arg(number("rounds", "10", "Number of switchovers"))
}

fn swap_command() -> Command {
    Command::new("swap")
        .about("Compares the pause of a swap from etcd with that of a restart of etcd, for three members")
        .arg(systems_arg())
        .arg(text_arg("kvorum", "PATH", "The kvorum program [default: next to this program]"))
        .arg(text_arg("dir", "FOLDER", "Folder for the data, on a real disk").default_value("/var/tmp"))
        .arg(
            number_arg("megabytes", "2000", "Size of etcd's database")
                .value_parser(value_parser!(u64).range(1..)),
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_definition_is_consistent() {
        cli_definition().debug_assert();
    }

    #[test]
    fn end_condition_depends_on_workload_and_total_flag() {
        let until = |args: &[&str]| {
            let matches = load_command().try_get_matches_from(args).expect("good flags");
            match parse_load_args(&matches).expect("a good plan") {
                BenchCommand::Load { plan, .. } => plan.until,
                _ => unreachable!("the verb was load"),
            }
        };
        assert!(matches!(until(&["load", "fill"]), EndCondition::Calls(u64::MAX)));
        assert!(matches!(until(&["load", "put", "--total", "5"]), EndCondition::Calls(5)));
        assert!(matches!(until(&["load", "put"]), EndCondition::Elapsed { .. }));
    }
}
