//! Finds the valid name that a misspelled one stands for.
//!
//! INVARIANT: the cost does not grow with the length of the misspelled name.

use super::NAME_BYTES_MAX;

/// The valid name that `name` almost is. Case, underscores, hyphens and spaces do not count. Besides those, a short name may
/// differ in one letter, and a longer one in two.
pub(crate) fn find<'a>(name: &[u8], valid: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    const SHORT_LETTERS_MAX: usize = 5;
    if name.len() > NAME_BYTES_MAX {
        return None;
    }
    let asked: String = letters(name).collect();
    let distances = valid.into_iter().filter_map(|valid| {
        let length = letters(valid.as_bytes()).count();
        let distance_max = if length <= SHORT_LETTERS_MAX { 1 } else { 2 };
        (length.abs_diff(asked.len()) <= distance_max).then_some(())?;
        let distance = strsim::osa_distance(&asked, &letters(valid.as_bytes()).collect::<String>());
        (distance <= distance_max).then_some((distance, valid))
    });
    distances.min_by_key(|(distance, _)| *distance).map(|(_, valid)| valid)
}

/// What to write instead of `name`.
pub(crate) fn advice<'a>(name: &[u8], valid: impl Iterator<Item = &'a str>) -> String {
    let valid: Vec<&str> = valid.collect();
    match find(name, valid.iter().copied()) {
        Some(nearest) => format!("the nearest valid name is {nearest}"),
        None if valid.is_empty() => "this object has no fields".to_owned(),
        None => format!("the valid names are {}", valid.join(", ")),
    }
}

/// Whether `name` is the beginning of the `valid` one, like `val` or `rev`.
pub(crate) fn is_abbreviation(name: &[u8], valid: &str) -> bool {
    const LETTERS_MIN: usize = 3;
    name.len() >= LETTERS_MIN
        && valid.as_bytes().get(..name.len()).is_some_and(|start| start.eq_ignore_ascii_case(name))
}

/// A name without case and separators.
pub(super) fn letters(name: &[u8]) -> impl Iterator<Item = char> {
    let letters = name.iter().filter(|byte| !matches!(byte, b'_' | b'-' | b' '));
    letters.map(|byte| if byte.is_ascii() { char::from(byte.to_ascii_lowercase()) } else { '?' })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_small_slip_has_a_nearest_name() {
        let valid = ["ttl", "wait", "waitIndex", "sorted", "recursive"];
        for (name, expected) in [
            ("TTL", Some("ttl")),
            ("wiat", Some("wait")),
            ("wait_index", Some("waitIndex")),
            ("sort", Some("sorted")),
            ("recurse", Some("recursive")),
            ("t", None),
            ("_", None),
            ("consistent", None),
        ] {
            assert_eq!(find(name.as_bytes(), valid), expected, "{name}");
        }
        assert_eq!(find(format!("ttl{}", "_".repeat(1 << 20)).as_bytes(), valid), None);
    }
}
