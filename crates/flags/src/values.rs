//! Parses the values of flags, in the notation of Go and etcd, and with additional units such as `8GiB` and `1d`.
//!
//! INVARIANT: every value that etcd accepts has the same meaning here.

use std::time::Duration;

use types::{MemberUrl, UrlError};

use crate::feature_gates::Gates;
use crate::{Flag, Kind};

/// Minimum similarity, from 0 to 1, for suggesting a known name.
const SIMILARITY_MIN: f64 = 0.75;
/// Units of sizes, in bytes: `KB` is 1000, `KiB` is 1024, and `K` is the same as `KiB`.
const SIZE_UNITS: [(&str, u64); 17] = [
    ("B", 1),
    ("K", 1 << 10),
    ("Ki", 1 << 10),
    ("KiB", 1 << 10),
    ("kB", 1000),
    ("KB", 1000),
    ("M", 1 << 20),
    ("Mi", 1 << 20),
    ("MiB", 1 << 20),
    ("MB", 1_000_000),
    ("G", 1 << 30),
    ("Gi", 1 << 30),
    ("GiB", 1 << 30),
    ("GB", 1_000_000_000),
    ("T", 1 << 40),
    ("TiB", 1 << 40),
    ("TB", 1_000_000_000_000),
];

/// The booleans of Go's `strconv.ParseBool`.
pub fn parse_bool(word: &str) -> Option<bool> {
    match word {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// An integer in Go's notation: decimal, or with the prefix `0x`, `0o`, `0b` or `0`. Underscores may separate digits.
pub fn parse_unsigned(word: &str) -> Option<u64> {
    let (digits, radix) = match word.as_bytes() {
        [b'0', b'x' | b'X', ..] => (word.get(2..)?, 16),
        [b'0', b'o' | b'O', ..] => (word.get(2..)?, 8),
        [b'0', b'b' | b'B', ..] => (word.get(2..)?, 2),
        [b'0', _, ..] => (word.get(1..)?, 8),
        _ => (word, 10),
    };
    // `from_str_radix` accepts a plus sign, which Go does not.
    let is_malformed = digits.contains('+') || word.split('_').any(str::is_empty);
    if is_malformed { None } else { u64::from_str_radix(&digits.replace('_', ""), radix).ok() }
}

/// Like [`parse_unsigned`], with an optional sign.
pub(crate) fn parse_signed(word: &str) -> Option<i64> {
    match word.strip_prefix('-') {
        Some(digits) => 0_i64.checked_sub_unsigned(parse_unsigned(digits)?),
        None => i64::try_from(parse_unsigned(word.strip_prefix('+').unwrap_or(word))?).ok(),
    }
}

/// A size in bytes: an integer, or a number with a unit, such as `8GiB` or `1.5 MB`.
pub fn parse_bytes(word: &str) -> Option<u64> {
    if let Some(bytes) = parse_unsigned(word) {
        return Some(bytes);
    }
    let split = word.find(|c: char| !c.is_ascii_digit() && c != '.')?;
    let (number, unit) = word.split_at(split);
    let (_, scale) = SIZE_UNITS.iter().find(|(name, _)| *name == unit.trim_start())?;
    if let Ok(number) = number.parse::<u64>() {
        return number.checked_mul(*scale);
    }
    let bytes = number.parse::<f64>().ok()? * *scale as f64;
    (bytes < u64::MAX as f64).then_some(bytes as u64)
}

/// Like [`parse_bytes`], or a negative number, by which etcd's flags mean "no limit".
pub fn parse_signed_bytes(word: &str) -> Option<i64> {
    parse_signed(word).or_else(|| parse_bytes(word).and_then(|bytes| i64::try_from(bytes).ok()))
}

/// A duration in Go's notation (`90s`, `1h30m`), or also with days and weeks (`1d`, `2w`) and with spaces.
pub fn parse_duration(word: &str) -> Option<Duration> {
    if let Some(time) = stdx::parse_duration(word) {
        return Some(time);
    }
    let mut total = Duration::ZERO;
    let mut rest = word.trim();
    if rest.is_empty() {
        return None;
    }
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let (number, after) = rest.split_at(digits);
        let after = after.trim_start();
        let end = after.find(|c: char| !c.is_alphabetic()).unwrap_or(after.len());
        let (unit, after) = after.split_at(end);
        let hours = match unit {
            "d" => Some(24.0),
            "w" => Some(24.0 * 7.0),
            _ => None,
        };
        let part = match hours {
            Some(hours) => Duration::try_from_secs_f64(number.parse::<f64>().ok()? * hours * 3600.0).ok()?,
            None => stdx::parse_duration(&format!("{number}{unit}"))?,
        };
        total = total.checked_add(part)?;
        rest = after.trim_start();
    }
    Some(total)
}

/// An integer number of `unit`s, as in etcd, or a duration that is a multiple of `unit`.
pub fn parse_duration_in_units(unit: Duration, word: &str) -> Option<u64> {
    let whole = |time: Duration| {
        let (time, unit) = (time.as_nanos(), unit.as_nanos());
        if time.is_multiple_of(unit) { u64::try_from(time / unit).ok() } else { None }
    };
    parse_unsigned(word).or_else(|| parse_duration(word).and_then(whole))
}

/// Comma-separated URLs, sorted and without duplicates. An empty string is an empty list.
pub fn parse_urls(list: &str) -> Result<Vec<MemberUrl>, UrlError> {
    if list.is_empty() {
        return Ok(Vec::new());
    }
    let mut urls = types::parse_urls(list.split(','))?;
    urls.dedup();
    Ok(urls)
}

/// The known name that is most similar to `word`.
pub fn most_similar_name<'a>(word: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let word = word.to_ascii_lowercase().replace('_', "-");
    let likeness = |name: &'a str| (strsim::jaro_winkler(&word, name), name);
    let best = known.map(likeness).max_by(|one, other| one.0.total_cmp(&other.0))?;
    (best.0 >= SIMILARITY_MIN).then_some(best.1)
}

/// Describes the valid values of a kind, for error messages.
pub fn describe_kind(kind: Kind) -> String {
    match kind {
        Kind::Text | Kind::Path | Kind::Paths => "a string".to_owned(),
        Kind::Bool => "true or false".to_owned(),
        Kind::Unsigned | Kind::Signed => "a whole number".to_owned(),
        Kind::Bytes | Kind::SignedBytes => "a size, such as 8589934592 or 8GiB".to_owned(),
        Kind::Duration => "a duration, such as 90s, 1h30m or 2d".to_owned(),
        Kind::CountOf(unit) => format!("a multiple of {unit:?}: a number, or a duration such as 2s"),
        Kind::Urls => "comma-separated URLs, such as http://10.0.0.1:2379".to_owned(),
        Kind::Gates => "comma-separated feature gates, such as InitialCorruptCheck=true".to_owned(),
        Kind::Choice(words) => {
            // Other spellings need no mention.
            let is_shown =
                |word: &&str| !word.is_empty() && !word.starts_with(|first: char| first.is_uppercase());
            let words: Vec<&str> = words.iter().copied().filter(is_shown).collect();
            format!("one of {}", words.join(", "))
        }
    }
}

/// Checks the value of a flag. Errors have Go's words where it has some.
pub fn check_flag_value(flag: &Flag, value: &str) -> Result<(), String> {
    let number = |parsed: bool| if parsed { Ok(()) } else { Err("parse error".to_owned()) };
    match flag.kind {
        _ if flag.is_alias_for_default(value) => Ok(()),
        Kind::Text | Kind::Path | Kind::Paths => Ok(()),
        Kind::Bool => number(parse_bool(value).is_some()),
        Kind::Unsigned => number(parse_unsigned(value).is_some()),
        Kind::Signed => number(parse_signed(value).is_some()),
        Kind::Bytes => number(parse_bytes(value).is_some()),
        Kind::SignedBytes => number(parse_signed_bytes(value).is_some()),
        Kind::Duration => number(parse_duration(value).is_some()),
        Kind::CountOf(unit) => number(parse_duration_in_units(unit, value).is_some()),
        Kind::Gates => Gates::read(value).map(drop),
        Kind::Urls => parse_urls(value).map(drop).map_err(|error| error.to_string()),
        Kind::Choice(words) if words.contains(&value) => Ok(()),
        Kind::Choice(_) => Err("invalid value".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_parse_with_and_without_units() {
        for (word, expect) in [
            ("8589934592", Some(8 << 30)),
            ("8GiB", Some(8 << 30)),
            ("8G", Some(8 << 30)),
            ("8 GB", Some(8_000_000_000)),
            ("1.5MiB", Some(1_572_864)),
            ("512K", Some(524_288)),
            ("0", Some(0)),
            ("8 gigs", None),
            ("GiB", None),
            ("", None),
            ("99999999999TB", None),
        ] {
            assert_eq!(parse_bytes(word), expect, "{word}");
        }
        assert_eq!([parse_signed_bytes("-1"), parse_signed_bytes("2MiB")], [Some(-1), Some(2 << 20)]);
    }

    #[test]
    fn durations_accept_go_units_days_and_weeks() {
        for (word, expect_s) in [
            ("1d", Some(86_400)),
            ("1w", Some(604_800)),
            ("1d12h", Some(129_600)),
            ("1h 30m", Some(5400)),
            ("90s", Some(90)),
            ("1 d", Some(86_400)),
            ("5", None),
            ("", None),
            ("1y", None),
            ("d", None),
        ] {
            assert_eq!(parse_duration(word).map(|time| time.as_secs()), expect_s, "{word}");
        }
        let ms = Duration::from_millis(1);
        assert_eq!(
            ["100", "100ms", "2s", "1.5ms"].map(|word| parse_duration_in_units(ms, word)),
            [Some(100), Some(100), Some(2000), None]
        );
    }
}
