//! Prints a cycle as a bash script that sends the same requests with curl.

use super::cycle::{Cycle, ENVIRONMENT, FIRST_ROUND};
use super::request::{Expectation, Piece, Request};
use super::{administration, v3};

const PRELUDE: &str = r#"url=${url:-http://127.0.0.1:2379}
b64() { printf %s "$1" | base64 -w0; }
field() { grep -oP "\"$1\":\"?(/[^\"]*/)?\K[^\",}]*" <<< "$reply" | head -1; }"#;

pub(super) fn render(cycle: &Cycle, rounds: u64) -> String {
    let command = |request: &Request| render_request(request, cycle.user.is_some());
    let environment = ENVIRONMENT.map(|(name, value)| format!("{name}={value}")).join(" ");
    let mut lines = vec![
        format!("# On an empty member: {environment} kvorum {}", cycle.flags().join(" ")),
        PRELUDE.to_owned(),
        format!("value=$(printf %{}s | tr ' ' v)", cycle.value_bytes),
    ];
    lines.extend(cycle.credentials().iter().map(|(name, value)| format!("{name}='{value}'")));
    // There is no token of v3 yet.
    let setup_command = |request: &Request| render_request(request, cycle.user.is_some() && request.is_v2);
    lines.extend(cycle.setup().iter().chain(&cycle.login()).map(setup_command));
    lines.extend(cycle.watches.iter().map(|watch| format!("{} > /dev/null &", command(watch))));
    lines.push(format!("for ((round = {FIRST_ROUND}; round < {FIRST_ROUND} + {rounds}; round++)); do"));
    lines.extend(cycle.requests.iter().map(|request| format!("  {}", command(request))));
    if let Some(interval) = cycle.compaction_interval {
        lines.push(format!("  ((round % {interval} == 0)) || continue"));
        lines.extend(v3::compaction(false).iter().map(|request| format!("  {}", command(request))));
    }
    lines.push("done".to_owned());
    if cycle.is_replayed {
        lines.push(
            "# Here the test also kills the member, starts it, and logs in again if there are users."
                .to_owned(),
        );
    }
    lines.push(command(&administration::defragment()));
    lines.push(format!("{} > /dev/null", command(&administration::snapshot())));
    lines.extend(v3::compaction(true).iter().map(command));
    lines.push(command(&administration::defragment()));
    lines.push("# Now kill the member, and start it again.".to_owned());
    lines.join("\n")
}

fn render_request(request: &Request, is_authorized: bool) -> String {
    let mut words = vec![format!("curl -s -X {} \"$url{}\"", request.method, double_quoted(&request.target))];
    if !request.body.is_empty() {
        words.push(format!("-d \"{}\"", double_quoted(&request.body)));
    }
    if is_authorized {
        words.push(format!("-H \"Authorization: ${}\"", request.authorization_variable()));
    }
    if matches!(request.expectation, Expectation::Lines(_)) {
        words.push("--max-time 0.1".to_owned());
    }
    let curl = words.join(" ");
    let captures: Vec<String> =
        request.captures.iter().map(|(field, variable)| format!("{variable}=$(field {field})")).collect();
    if captures.is_empty() { curl } else { format!("reply=$({curl}); {}", captures.join("; ")) }
}

/// The text for a place between double quotes.
fn double_quoted(pieces: &[Piece]) -> String {
    let render = |piece: &Piece| match piece {
        Piece::Text(text) => text.replace('"', "\\\""),
        Piece::Variable(name) => format!("${name}"),
        Piece::Base64(inside) => format!("$(b64 {})", double_quoted(inside)),
    };
    pieces.iter().map(render).collect()
}
