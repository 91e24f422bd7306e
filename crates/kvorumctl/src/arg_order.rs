//! Allows the flags of a command before its name, as in `etcdctl --data-dir=new snapshot restore backup.db`. etcd's tools
//! accept that, and many instructions use it. clap only knows the global flags there.

use std::ffi::OsString;

use clap::{Arg, Command};

/// Moves the names of the command before its own flags. Words that make no sense are left to clap, which reports them.
pub(crate) fn move_subcommands_first(root: &Command, words: Vec<OsString>) -> Vec<OsString> {
    let (mut command, mut globals, mut names, mut flags) = (root, Vec::new(), Vec::new(), Vec::new());
    let mut rest = words.iter();
    while command.has_subcommands() {
        let Some(word) = rest.next() else { break };
        let text = word.to_string_lossy();
        if !text.starts_with('-') {
            let Some(inner) = find_subcommand(command, &text) else { return words };
            names.push(word);
            command = inner;
            continue;
        }
        let next = rest.clone().next().and_then(|next| next.to_str()).unwrap_or_default();
        let Some((is_global, takes_next)) = classify_flag(root, command, &text, next) else { return words };
        let target = if is_global { &mut globals } else { &mut flags };
        target.push(word);
        if takes_next {
            target.extend(rest.next());
        }
    }
    globals.into_iter().chain(names).chain(flags).chain(rest).cloned().collect()
}

/// The subcommand with this name, or the only one that starts with it.
fn find_subcommand<'a>(command: &'a Command, text: &str) -> Option<&'a Command> {
    command.find_subcommand(text).or_else(|| {
        let mut found = command.get_subcommands().filter(|inner| inner.get_name().starts_with(text));
        found.next().filter(|_| found.next().is_none())
    })
}

/// Whether this flag is one that all commands share, and whether `next` is its value. `None` if neither `root` nor any command below `command` has the flag.
fn classify_flag(root: &Command, command: &Command, flag: &str, next: &str) -> Option<(bool, bool)> {
    let (name, has_value) = flag.split_once('=').map_or((flag, false), |(name, _)| (name, true));
    let is_long = name.starts_with("--");
    // Short flags can be followed by their value, or by other short flags.
    let (name, has_more) = match name.char_indices().nth(2) {
        Some((end, _)) if !is_long => (name.get(..end)?, true),
        _ => (name, false),
    };
    if matches!(name, "-h" | "--help") {
        // Before the names, it would ask for the main help.
        return Some((false, false));
    }
    let is_match = |arg: &&Arg| match name.strip_prefix("--") {
        Some(long) => {
            arg.get_long() == Some(long) || arg.get_all_aliases().is_some_and(|all| all.contains(&long))
        }
        None => arg
            .get_short()
            .is_some_and(|short| name.strip_prefix('-') == Some(short.encode_utf8(&mut [0; 4]))),
    };
    let own = root.get_arguments().find(is_match).map(flag_needs_value);
    let needs_value = own.or_else(|| needs_value_in_subcommands(command, &is_match))?;
    // Some commands have a flag with a value where others have a switch, such as `--prefix`.
    let is_switch = own.is_none()
        && find_subcommand(command, next)
            .is_some_and(|inner| needs_value_in_subcommands(inner, &is_match) == Some(false));
    let is_followed = !has_value && !has_more && !next.starts_with('-');
    Some((own.is_some(), needs_value && is_followed && !is_switch))
}

/// Whether the flag needs a value in any command from `command` on that has it.
fn needs_value_in_subcommands(command: &Command, is_match: &impl Fn(&&Arg) -> bool) -> Option<bool> {
    let own = command.get_arguments().find(is_match).map(flag_needs_value);
    command.get_subcommands().map(|inner| needs_value_in_subcommands(inner, is_match)).fold(own, Option::max)
}

/// Boolean flags can have a value, but only after `=`.
fn flag_needs_value(arg: &Arg) -> bool {
    arg.get_action().takes_values() && !arg.is_require_equals_set()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_line::build_command;

    #[test]
    fn subcommands_move_before_their_flags() {
        let root = build_command("etcdctl");
        for (typed, expected) in [
            ("--data-dir new snapshot restore a.db", "snapshot restore --data-dir new a.db"),
            ("--data-dir=new snap --name=n restore a.db", "snap restore --data-dir=new --name=n a.db"),
            ("--endpoints a:1 -w json get --prefix k", "--endpoints a:1 -w json get --prefix k"),
            ("-wjson --prefix --hex=true get -- --k", "-wjson --hex=true get --prefix -- --k"),
            ("--peer-urls=http://a:1 member add n", "member add --peer-urls=http://a:1 n"),
            ("--prefix get k", "get --prefix k"),
            ("put get 1 --lease 2", "put get 1 --lease 2"),
            ("member --help", "member --help"),
            ("-h member add", "member add -h"),
            // These are wrong, and stay as they are.
            ("--nonsense get k", "--nonsense get k"),
            ("--keys-only gett k", "--keys-only gett k"),
            ("--help", "--help"),
            ("", ""),
        ] {
            let words = typed.split_whitespace().map(OsString::from).collect();
            let found = move_subcommands_first(&root, words);
            assert_eq!(found, expected.split_whitespace().map(OsString::from).collect::<Vec<_>>(), "{typed}");
        }
    }
}
