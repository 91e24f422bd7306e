//! Go's format of durations, which flags and etcd's output use.

use std::time::Duration;

/// Parses a duration in Go's format, such as `1h30m` or `1.5s`. Negative durations are rejected.
pub fn parse_duration(word: &str) -> Option<Duration> {
    let mut rest = word.strip_prefix('+').unwrap_or(word);
    if rest == "0" {
        return Some(Duration::ZERO);
    }
    let mut seconds = 0.0;
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let (number, after) = rest.split_at(digits);
        let unit = after.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(after.len());
        let (unit, after) = after.split_at(unit);
        let scale = match unit {
            "ns" => 1e-9,
            "us" | "µs" | "μs" => 1e-6,
            "ms" => 1e-3,
            "s" => 1.0,
            "m" => 60.0,
            "h" => 3600.0,
            _ => return None,
        };
        seconds += number.parse::<f64>().ok()? * scale;
        rest = after;
    }
    if word.is_empty() { None } else { Duration::try_from_secs_f64(seconds).ok() }
}

/// Formats a duration like Go: `2.031167ms`, `1h0m0.5s`.
pub fn format_duration(time: Duration) -> String {
    let decimal = |nanos: u128, digits: usize| {
        let unit = 10_u128.pow(digits as u32);
        let text = format!("{}.{:0digits$}", nanos / unit, nanos % unit);
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    };
    let (nanos, minutes) = (time.as_nanos(), time.as_secs() / 60);
    let seconds = decimal(nanos % 60_000_000_000, 9);
    match nanos {
        1..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => decimal(nanos, 3) + "\u{b5}s",
        1_000_000..1_000_000_000 => decimal(nanos, 6) + "ms",
        _ if minutes == 0 => format!("{seconds}s"),
        _ if minutes < 60 => format!("{minutes}m{seconds}s"),
        _ => format!("{}h{}m{seconds}s", minutes / 60, minutes % 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_formatted_as_in_go() {
        for (nanos, expect) in [
            (0, "0s"),
            (7, "7ns"),
            (1_500, "1.5\u{b5}s"),
            (20_000_000, "20ms"),
            (6_281_581_274, "6.281581274s"),
            (63_000_000_000, "1m3s"),
            (3_600_000_000_000, "1h0m0s"),
        ] {
            assert_eq!(format_duration(Duration::from_nanos(nanos)), expect);
        }
    }

    #[test]
    fn durations_are_parsed_as_in_go() {
        assert_eq!(parse_duration("1m1.5s"), Some(Duration::from_millis(61_500)));
        assert_eq!(parse_duration("0"), Some(Duration::ZERO));
        assert_eq!([parse_duration(""), parse_duration("5"), parse_duration("-1s")], [None; 3]);
    }
}
