//! The output of etcdctl without values that always differ between servers.
//!
//! Replaced are: ids, ports, times and durations, versions, raft index and term, number of rows, disk sizes, hashes,
//! the remaining seconds of a lease, and the column widths of tables. Nothing else.

/// Fields in JSON and in the format `fields` whose numbers differ between servers.
const VARYING_FIELDS: [&str; 24] = [
    "\"raft_term\":",
    "\"raftTerm\":",
    "\"raftIndex\":",
    "\"raftAppliedIndex\":",
    "\"dbSize\":",
    "\"dbSizeInUse\":",
    "\"hash\":",
    "\"total_size\":",
    "\"totalSize\":",
    "\"totalKey\":",
    "\"RaftTerm\" : ",
    "\"RaftIndex\" : ",
    "\"RaftAppliedIndex\" : ",
    "\"DBSize\" : ",
    "\"DBSizeInUse\" : ",
    "\"Hash\" : ",
    "\"Size\" : ",
    "\"Keys\" : ",
    "\"ttl\":",
    "\"TTL\" : ",
    "remaining(",
    "\"attempt\":",
    "\"raft_term\":\"",
    "\"took\":",
];

/// In these fields, `ttl` is the requested value and is not replaced, except where it is the remaining time.
const TTL_FIELDS: [&str; 3] = ["\"ttl\":", "\"TTL\" : ", "remaining("];

/// Commands whose numbers between commas and in tables differ between servers.
const NUMERIC_COMMANDS: [&str; 3] = ["endpoint status", "endpoint hashkv", "snapshot status"];

/// Commands with output in a varying order: members by id, endpoints in the order of a map, and concurrent watches.
const UNORDERED_COMMANDS: [&str; 5] = ["member ", "endpoint ", "alarm list", "watch -i", "timetolive"];

/// The client and peer ports of the servers, which are replaced.
pub(crate) type PortPlaceholders = Vec<(u16, &'static str)>;

/// Replaces the values that always differ in the output of a command.
pub(crate) fn mask_output(command: &str, ports: &PortPlaceholders, output: &str) -> String {
    let numbers = NUMERIC_COMMANDS.iter().any(|known| command.contains(known));
    // etcdctl 3.4 panics if a response has no header. The stack trace differs between runs.
    let mut text = output.split("goroutine 1 [running]").next().unwrap_or_default().to_owned();
    for (port, blank) in ports {
        text = replace_port(&text, *port, blank);
    }
    // etcdctl 3.5 gives this duration in words: "now", or "1 second ago".
    if command.contains("snapshot save")
        && let Some((before, rest)) = text.split_once("\"took\":\"")
        && let Some((_, after)) = rest.split_once('"')
    {
        text = format!("{before}\"took\":\"<time>\"{after}");
    }
    for field in VARYING_FIELDS {
        // In v2, `ttl` is the remaining time.
        if !TTL_FIELDS.contains(&field) || command.contains("timetolive") || command.starts_with("-o json") {
            text = mask_number(&text, field);
        }
    }
    for (begin, between, end) in [("attached keys([", " ", "]"), ("\"keys\":[", ",", "]")] {
        if command.contains("timetolive") {
            text = sort_delimited_list(&text, begin, between, end);
        }
    }
    let mut lines: Vec<String> = text.lines().map(|text| mask_line(text, numbers)).collect();
    if UNORDERED_COMMANDS.iter().any(|known| command.contains(known))
        && (!command.contains("fields") || command.contains("timetolive"))
    {
        lines.sort_unstable();
    }
    // Which member leads is random, but the number of leaders must be equal.
    let leaders = lines.iter().filter(|line| line.ends_with("isLeader=true")).count();
    if leaders > 0 {
        for line in &mut lines {
            *line = line.replace("isLeader=true", "isLeader=false");
        }
        lines.push(format!("<leaders> {leaders}"));
        lines.sort_unstable();
    }
    let mut text = lines.join("\n");
    for begin in ["\"members\":[{", "[{"] {
        if UNORDERED_COMMANDS.iter().any(|known| command.contains(known)) {
            text = sort_objects(text, begin);
        }
    }
    if output.ends_with('\n') {
        text.push('\n');
    }
    text
}

fn replace_port(text: &str, port: u16, blank: &str) -> String {
    let (address, shown) = (format!(":{port}"), format!(":<{blank} port>"));
    let mut parts = text.split(address.as_str());
    let mut replaced = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        // In JSON, an id can start with the digits of a port.
        let is_id = part.starts_with(|next: char| next.is_ascii_digit());
        replaced.push_str(if is_id { &address } else { &shown });
        replaced.push_str(part);
    }
    replaced
}

/// The same without numbers, check results, and progress lines that were overwritten.
pub(crate) fn mask_measurements(output: &str) -> String {
    // In the output of `check`, even the wording of these lines depends on the machine.
    const MEASURED: [&str; 5] = ["Throughput", "Slowest", "Stddev", "PASS", "FAIL"];
    let lines = output.lines().map(|line| line.rsplit('\r').next().unwrap_or(line));
    let own = lines.filter(|line| !line.contains('%') && !MEASURED.iter().any(|word| line.contains(word)));
    let blank = |word: &str| {
        let measured = word.chars().any(|char| char.is_ascii_digit());
        if measured { "<measured>" } else { word }.to_owned()
    };
    let lines = own.map(|line| line.split(' ').map(blank).collect::<Vec<_>>().join(" "));
    lines.collect::<Vec<_>>().join("\n")
}

fn mask_line(text: &str, numbers: bool) -> String {
    if text.starts_with('+') && text.chars().all(|char| "+-".contains(char)) {
        return "+".to_owned();
    }
    if let Some((_, output)) = text.split_once(" I | ").filter(|(date, _)| date.starts_with("20")) {
        return format!("<date> I | {}", mask_tokens(output));
    }
    // Log lines of etcdctl 3.5 that are not JSON: the time, a tab and the level.
    if let Some((date, output)) = text.split_once('\t').filter(|(date, _)| date.starts_with("20")) {
        let is_time = date.ends_with('Z') && date.contains('T');
        return format!("{}\t{}", if is_time { "<date>" } else { date }, mask_tokens(output));
    }
    if let Some(cluster) = text.strip_prefix("ETCD_INITIAL_CLUSTER=") {
        let mut members: Vec<&str> = cluster.trim_matches('"').split(',').collect();
        members.sort_unstable();
        return format!("ETCD_INITIAL_CLUSTER=<in order>{}", members.join(","));
    }
    if text.starts_with('|') {
        let cells = text.split('|').map(|cell| mask_cell(cell.trim(), numbers));
        return cells.collect::<Vec<_>>().join("|");
    }
    if numbers && text.contains(", ") && !text.starts_with(['{', '[']) {
        return text.split(", ").map(|cell| mask_cell(cell, true)).collect::<Vec<_>>().join(", ");
    }
    mask_tokens(text)
}

fn mask_cell(cell: &str, numbers: bool) -> String {
    match cell {
        // A larger number is an id that happens to have no letter.
        cell if numbers && (cell.parse::<u32>().is_ok() || is_hash(cell)) => "<number>".to_owned(),
        cell if cell.ends_with(" kB") || cell.ends_with(" MB") => "<size>".to_owned(),
        cell => mask_tokens(cell),
    }
}

/// Whether the cell is the hash of a snapshot.
fn is_hash(cell: &str) -> bool {
    (5..=8).contains(&cell.len()) && cell.chars().all(|char| char.is_ascii_hexdigit())
}

/// Replaces ids, versions and times, whatever surrounds them.
fn mask_tokens(text: &str) -> String {
    let mut result = String::new();
    let mut word = String::new();
    for char in text.chars() {
        if char.is_ascii_alphanumeric() || char == '.' || char == 'µ' {
            word.push(char);
            continue;
        }
        result.push_str(&mask_token(&word));
        word.clear();
        result.push(char);
    }
    result.push_str(&mask_token(&word));
    // Ids with less than 16 digits are padded with spaces.
    while result.contains("  <id>") {
        result = result.replace("  <id>", " <id>");
    }
    mask_log_fields(&result)
}

fn mask_token(word: &str) -> String {
    const ID_DIGITS_MIN: usize = 9;
    // A full stop at the end of a sentence is not part of the word.
    if let Some(word) = word.strip_suffix('.') {
        return mask_token(word) + ".";
    }
    let hex = word.strip_prefix("0x").unwrap_or(word);
    let digits = hex.chars().filter(char::is_ascii_digit).count();
    let is_id = hex.len() >= ID_DIGITS_MIN && digits >= 2 && hex.chars().all(|char| char.is_ascii_hexdigit());
    let mut parts = word.split('.');
    let is_version = word.starts_with("3.")
        && word.matches('.').count() == 2
        && parts.all(|part| part.parse::<u16>().is_ok());
    let is_duration = ["ns", "µs", "ms", "s"].iter().any(|unit| {
        word.strip_suffix(unit).is_some_and(|number| number.contains('.') && number.parse::<f64>().is_ok())
    });
    if is_id {
        "<id>".to_owned()
    } else if is_version {
        "<version>".to_owned()
    } else if is_duration {
        "<time>".to_owned()
    } else {
        word.to_owned()
    }
}

/// Replaces `"ts":"…"` and client ids in log lines of etcdctl.
fn mask_log_fields(text: &str) -> String {
    let mut text = text.to_owned();
    for (begin, end) in [
        ("\"size\":\"", "\""),
        ("\"expiration\":\"", "\""),
        ("\"ts\":", ","),
        ("endpoint://client-", "/"),
        ("etcd-endpoints://", "/"),
    ] {
        let Some((before, after)) = text.split_once(begin) else { continue };
        let Some((_, after)) = after.split_once(end) else { continue };
        text = format!("{before}{begin}<own>{end}{after}");
    }
    text
}

fn mask_number(text: &str, field: &str) -> String {
    let mut pieces = text.split(field);
    let mut result = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        result.push_str(field);
        let rest = piece.trim_start_matches(|char: char| char.is_ascii_digit() || char == '.');
        result.push_str(if rest.len() < piece.len() { "<number>" } else { "" });
        result.push_str(rest);
    }
    result
}

/// Sorts a list that has the order of a map.
fn sort_delimited_list(text: &str, begin: &str, between: &str, end: &str) -> String {
    let Some((before, rest)) = text.split_once(begin) else { return text.to_owned() };
    let Some((list, after)) = rest.split_once(end) else { return text.to_owned() };
    let mut list: Vec<&str> = list.split(between).collect();
    list.sort_unstable();
    format!("{before}{begin}{}{end}{after}", list.join(between))
}

/// Sorts the objects of a JSON list by their normalised content.
fn sort_objects(text: String, begin: &str) -> String {
    const BETWEEN: &str = "},{";
    let Some((before, rest)) = text.split_once(begin) else { return text };
    let Some((objects, after)) = rest.rsplit_once("}]") else { return text };
    let mut objects: Vec<&str> = objects.split(BETWEEN).collect();
    objects.sort_unstable();
    format!("{before}{begin}{}}}]{after}", objects.join(BETWEEN))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masking_hides_only_values_that_always_differ() {
        let check = |command: &str, output: &str, expect: &str| {
            assert_eq!(mask_output(command, &vec![(2379, "client")], output), expect);
        };
        check(
            "lease grant 5",
            "lease 694d7e3a2b1c0d0f granted with TTL(5s)",
            "lease <id> granted with TTL(5s)",
        );
        check("lease timetolive", "TTL(9s), remaining(8s)", "TTL(9s), remaining(<number>s)");
        for took in ["now", "1 second ago"] {
            check("snapshot save s.db", &format!(r#"{{"took":"{took}"}}"#), r#"{"took":"<time>"}"#);
        }
        check("get a", "a\n12345\n", "a\n12345\n");
        check("snapshot restore s.db", "2026-11-22T11:36:42Z\tinfo\trestored\n", "<date>\tinfo\trestored\n");
        check("get a -w json", r#"{"raft_term":7,"revision":3}"#, r#"{"raft_term":<number>,"revision":3}"#);
        check("endpoint health", "127.0.0.1:2379 took = 1.5ms", "127.0.0.1:<client port> took = <time>");
        check("endpoint status", "8190055216469412, 4294967295", "<id>, <number>");
        check("member list", "{\"ID\":2379012345678901234}", "{\"ID\":<id>}");
        check(
            "endpoint status",
            "http://127.0.0.1:2379, 8e9e05c52164694d, 3.4.23, 20 kB, true, 2, 4",
            "http://127.0.0.1:<client port>, <id>, <version>, <size>, true, <number>, <number>",
        );
    }
}
