//! Help, version, manual page and shell completion.

use std::fmt::Write as _;

use flags::{Effect, Flag, Section};

/// The version of Kvorum.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The options of `kvorum rehearse`, each with its value and its help.
pub(crate) const REHEARSE_OPTIONS: [(&str, &str, &str); 7] = [
    (
        "scratch-dir",
        "DIR",
        "Directory in which a private subdirectory for the copy is created. Default: TMPDIR, or /var/tmp.",
    ),
    (
        "endpoint",
        "URL",
        "Client URL of etcd. Default: from --listen-client-urls and --advertise-client-urls.",
    ),
    ("cacert", "FILE", "CA of etcd's certificates. Default: ETCDCTL_CACERT, or those in etcd's flags."),
    (
        "cert",
        "FILE",
        "Client certificate. Default: ETCDCTL_CERT, or the first one in etcd's flags that etcd accepts.",
    ),
    ("key", "FILE", "Private key of --cert. Default: ETCDCTL_KEY."),
    (
        "user",
        "NAME[:PASSWORD]",
        "A user with the role root, if authentication is enabled. Default: ETCDCTL_USER.",
    ),
    (
        "password",
        "PASSWORD",
        "Password of --user. Default: ETCDCTL_PASSWORD, which, unlike a flag, other users cannot see.",
    ),
];

/// The options of `kvorum recover`, in the same form.
pub(crate) const RECOVER_OPTIONS: [(&str, &str, &str); 9] = [
    ("data-dir", "DIR", "Data directory of the member on this machine. Default: ETCD_DATA_DIR."),
    (
        "lost",
        "NAME,...",
        "Names or ids of the members that will not come back with their data, or their site.",
    ),
    ("dry-run", "", "Make the checks, and print what would happen."),
    ("yes", "", "Do not ask for confirmation."),
    (
        "bump-revision",
        "NUMBER",
        "Make the v3 revision and the v2 index jump at least this far. Default: to a value from the clock.",
    ),
    (
        "no-clock",
        "",
        "Jump by exactly --bump-revision, for v2 clients that keep the index and the term in 32 bits.",
    ),
    ("keep-leases", "", "Let clients renew their old leases. A lock can then have two holders."),
    (
        "rejoin",
        "",
        "Move this member's data aside, and join the other side: on a lost member that has returned, or on a stopped member of a recovery that you give up.",
    ),
    ("keep", "", "On a fenced member: serve its history again, and give up the other side."),
];

/// The options of `kvorum restore`, in the same form.
pub(crate) const RESTORE_OPTIONS: [(&str, &str, &str); 17] = [
    ("yes", "", "Do not ask for confirmation."),
    (
        "dry-run",
        "",
        "Make the checks, and test the restore in a temporary directory in TMPDIR. The member may run.",
    ),
    (
        "identity",
        "FILE",
        "File with the secret key for encrypted backups, as age-keygen writes it. Can be repeated.",
    ),
    ("to-revision", "NUMBER", "Replay the archive up to this revision."),
    ("to-time", "TIME", "Replay the archive up to this time, such as 2026-11-22T04:30:00Z."),
    ("to-index", "NUMBER", "Replay the archive up to this log index."),
    ("archive-dir", "DIR", "Replay this archive after the snapshot SOURCE. It can be s3://bucket/prefix."),
    (
        "initial-cluster",
        "NAME=URL,...",
        "Members of the new cluster. Needed if the configured list is missing, or differs from that of the old data or the backup.",
    ),
    (
        "initial-cluster-token",
        "TOKEN",
        "Token of the new cluster. Default: derived from the configured token, the restored content and the bump.",
    ),
    (
        "bump-revision",
        "NUMBER",
        "Make the v3 revision and the v2 index jump at least this far. With 0, they stay, and so does the history. Default: to a value from the clock.",
    ),
    (
        "no-clock",
        "",
        "Jump by exactly --bump-revision, for v2 clients that keep the index and the term in 32 bits.",
    ),
    (
        "keep-leases",
        "",
        "Let clients renew the backup's leases. If later writes are lost, a lock can then have two holders.",
    ),
    ("allow-no-auth", "", "Restore a backup without authentication, although the old data has it enabled."),
    ("skip-hash-check", "", "Accept a file of etcd without a checksum, such as a copy of member/snap/db."),
    (
        "move-aside",
        "",
        "Only move the data aside, and restore nothing, so that the machine of a removed member can join again.",
    ),
    (
        "put-back",
        "NAME",
        "Go back to the old data that a restore has moved to this directory. The current data is moved aside in turn.",
    ),
    ("remove-old", "", "Delete all old data that restores have moved aside. The member may run."),
];

/// The output of `--version`: five lines, of which tools read the first. The last has the highest level that this program
/// supports. If the program is called as `etcd`, the format is exactly etcd's.
pub(crate) fn version(name: &str) -> String {
    let commit = option_env!("KVORUM_GIT_SHA").unwrap_or("unknown");
    let arch = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let (server, system) = (api::version::SERVER, std::env::consts::OS);
    if name == "etcd" {
        return format!(
            "etcd Version: {server}\nGit SHA: {commit}\nGo Version: none (Kvorum {VERSION})\nGo OS/Arch: {system}/{arch}\n"
        );
    }
    format!(
        "etcd Version: {server}\nKvorum Version: {VERSION}\nGit SHA: {commit}\nOS/Arch: {system}/{arch}\nLevel: {}\n",
        types::LEVEL
    )
}

/// The usage summary.
pub(crate) fn usage() -> String {
    "Usage:\n\n  \
     kvorum [flags]\n    Run a member, or with --proxy a v2 proxy.\n\n  \
     kvorum demo [--sites] [--data-dir DIR]\n    Run three members with sample data, or two sites, to try things out.\n\n  \
     kvorum version | --version\n    Print the version.\n\n  \
     kvorum -h | --help\n    Print this help and all flags.\n\n  \
     kvorum health [--endpoint http://127.0.0.1:2379] [--cacert FILE] [--cert FILE --key FILE]\n    \
     Check whether a member is healthy. Exit status 0 if it is, or 1 and the reason.\n\n  \
     kvorum config show [--origin] [flags]\n    Print all settings, and where they come from.\n\n  \
     kvorum config check [flags]\n    Check the configuration without starting a member.\n\n  \
     kvorum verify [--data-dir DIR] [--write-out text|json]\n    \
     Check the data of a stopped member and suggest repairs. Exit status 0: intact, 1: damaged, 2: not checked.\n\n  \
     kvorum recover [--data-dir DIR] --lost=NAME,... [--dry-run] [--yes]\n    \
     Recover from a quorum that is lost for good, beside a surviving member. --help lists its options.\n\n  \
     kvorum restore [SOURCE] [--dry-run] [--yes]\n    \
     Replace the data of a stopped member by a backup, and keep the old data. --help lists its options.\n\n  \
     kvorum rehearse [--scratch-dir DIR] [flags of etcd]\n    \
     Check whether Kvorum can take over the data of a running etcd, and estimate the pause. --help lists its options.\n\n  \
     kvorum gateway start [flags]\n    Forward TCP connections to the members. --help lists its flags.\n\n  \
     kvorum grpc-proxy start [flags]\n    Forward v3 calls to the members, and share watches. --help lists its flags.\n\n  \
     kvorum man\n    Print the manual page. `kvorum completion` prints the completion script for bash.\n\n\
     Every flag can also be set by an environment variable (ETCD_DATA_DIR for --data-dir), or by its name in the file\n\
     of --config-file. Flags override variables, and variables override the file. Sizes and durations may have\n\
     units: 8GiB, 1d.\n\n"
        .to_owned()
}

/// The flags that most members need.
const COMMON_FLAGS: [&str; 12] = [
    "name",
    "data-dir",
    "config-file",
    "listen-client-urls",
    "advertise-client-urls",
    "listen-peer-urls",
    "initial-advertise-peer-urls",
    "initial-cluster",
    "initial-cluster-state",
    "initial-cluster-token",
    "auto-compaction-retention",
    "quota-backend-bytes",
];

/// All flags with their help, by section. The common ones come first, and those without an effect end their section.
pub(crate) fn flags() -> String {
    let mut text = String::new();
    let common =
        COMMON_FLAGS.iter().flat_map(|name| Flag::all().filter(move |flag| flag.name == *name)).collect();
    let sections = Section::ALL.map(|(section, title)| {
        let mut flags: Vec<_> = Flag::all()
            .filter(|flag| flag.section == section && !COMMON_FLAGS.contains(&flag.name))
            .collect();
        flags.sort_by_key(|flag| !matches!(flag.effect, Effect::Honoured));
        (title, flags)
    });
    for (title, flags) in [("Common", common)].into_iter().chain(sections) {
        let _ = writeln!(text, "\n{title}:");
        for flag in flags {
            let _ = writeln!(text, "  --{} '{}'", flag.name, flag.default);
            for line in flag.help.lines() {
                let _ = writeln!(text, "    {line}");
            }
            let _ = match flag.effect {
                Effect::Honoured => Ok(()),
                Effect::Ignored(reason) => writeln!(text, "    No effect: {reason}."),
                Effect::Refused(reason) => writeln!(text, "    The member does not start with it: {reason}."),
                Effect::Older(newer) => writeln!(text, "    Old name of --{newer}."),
            };
        }
    }
    text
}

/// The manual page, in roff.
pub(crate) fn manual() -> String {
    // Escapes dashes, and lines that begin with a control character.
    let escaped = |text: &str| {
        let text = text.replace('\\', "\\e").replace('-', "\\-");
        let lines = text
            .lines()
            .map(|line| if line.starts_with(['.', '\'']) { format!("\\&{line}") } else { line.to_owned() });
        lines.collect::<Vec<_>>().join("\n")
    };
    let mut page = format!(
        ".TH KVORUM 8 \"\" \"kvorum {VERSION}\"\n.SH NAME\nkvorum \\- a distributed key\\-value store that is compatible with etcd\n\
         .SH SYNOPSIS\n.nf\n{}\n.fi\n",
        escaped(usage().trim_start_matches("Usage:\n\n").trim_end())
    );
    for (section, title) in Section::ALL {
        let _ = writeln!(page, ".SH {}", escaped(&title.to_uppercase()));
        for flag in Flag::all().filter(|flag| flag.section == section) {
            let text = match flag.effect {
                Effect::Honoured => flag.help.to_owned(),
                Effect::Ignored(reason) => format!("No effect: {reason}."),
                Effect::Refused(reason) => format!("The member does not start with it: {reason}."),
                Effect::Older(newer) => format!("Old name of --{newer}."),
            };
            let default =
                if flag.default.is_empty() { String::new() } else { format!(" ({})", flag.default) };
            let head = escaped(&format!("--{}{default}", flag.name));
            let _ = writeln!(page, ".TP\n.B {head}\n{}", escaped(&text));
        }
    }
    for (command, options) in
        [("RECOVER", &RECOVER_OPTIONS[..]), ("RESTORE", &RESTORE_OPTIONS), ("REHEARSE", &REHEARSE_OPTIONS)]
    {
        let _ = writeln!(page, ".SH OPTIONS OF {command}");
        for (name, value, help) in options {
            let _ = writeln!(page, ".TP\n.B {}\n{}", escaped(&format!("--{name} {value}")), escaped(help));
        }
    }
    let files = "/etc/kvorum/kvorum.conf\nEnvironment variables of kvorum.service.";
    let _ = writeln!(page, ".SH FILES\n{}\n.SH SEE ALSO\nkvorumctl(1)", escaped(files));
    page
}

/// The completion script for bash.
pub(crate) fn completion() -> String {
    let options =
        RECOVER_OPTIONS.iter().chain(&RESTORE_OPTIONS).chain(&REHEARSE_OPTIONS).map(|(name, ..)| *name);
    let options = options.collect::<std::collections::BTreeSet<_>>().into_iter();
    let names = Flag::all().map(|flag| flag.name).chain(options.filter(|name| Flag::named(name).is_none()));
    let flags: Vec<String> = names.map(|name| format!("--{name}")).collect();
    format!(
        "complete -o default -W 'demo version health config verify recover restore rehearse gateway grpc-proxy {} --version --help' kvorum\n",
        flags.join(" ")
    )
}
