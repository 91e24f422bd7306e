//! Keeps the numbers of a JSON request exact. The parser reads a number with a fraction or an exponent, or beyond 64 bits,
//! as a float, which holds only 53 bits of an id. So such numbers are written as plain integers before it sees them.
//!
//! INVARIANT: no request has a floating-point field.

use crate::codec::json_tokens::Tokens;

/// Replaces a number that no integer field can hold. The parser refuses it in such a field, and skips it in an unknown one.
const NOT_AN_INTEGER: &str = "0.5";

/// Whether a token starts like a number, and is not an integer of 64 bits in plain digits.
#[inline]
pub(crate) fn needs_rewrite(token: &[u8]) -> bool {
    let (digits, limit): (_, &[u8]) = match token {
        [b'-', digits @ ..] => (digits, b"9223372036854775808"),
        [b'0'..=b'9', ..] => (token, b"18446744073709551615"),
        _ => return false,
    };
    !digits.iter().all(u8::is_ascii_digit) || (digits.len(), digits) > (limit.len(), limit)
}

/// The text with plain integers. A number can get longer, so at most `numbers_max` are rewritten.
pub(crate) fn with_plain_integers(json: &[u8], numbers_max: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(json.len());
    let (mut tokens, mut copied, mut left) = (Tokens::new(json), 0, numbers_max);
    while left > 0
        && let Some(token) = tokens.next()
    {
        // The parser reports a malformed number.
        if needs_rewrite(token)
            && let Some(number) = Decimal::parse(token)
        {
            let end = json.len() - tokens.rest().len();
            let plain = number.to_integer().map_or_else(|| NOT_AN_INTEGER.to_owned(), |n| n.to_string());
            out.extend_from_slice(&json[copied..end - token.len()]);
            out.extend_from_slice(plain.as_bytes());
            (copied, left) = (end, left - 1);
        }
    }
    out.extend_from_slice(&json[copied..]);
    out
}

/// The parts of a JSON number.
struct Decimal<'a> {
    is_negative: bool,
    whole: &'a str,
    fraction: &'a str,
    exponent: i64,
}

impl<'a> Decimal<'a> {
    /// `None` if the token is not a number by JSON's grammar.
    fn parse(token: &'a [u8]) -> Option<Self> {
        let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        let text = str::from_utf8(token).ok()?;
        let unsigned = text.strip_prefix('-').unwrap_or(text);
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
        let is_valid = is_digits(whole)
            && (whole == "0" || !whole.starts_with('0'))
            && is_digits(fraction)
            && is_digits(exponent.strip_prefix(['+', '-']).unwrap_or(exponent));
        // With an exponent beyond 32 bits, only zero is an integer of 64 bits, whatever the sign of the exponent.
        let exponent = exponent.parse().unwrap_or(i32::MAX).into();
        is_valid.then_some(Self { is_negative: text.starts_with('-'), whole, fraction, exponent })
    }

    /// `None` if it has a fraction, or fits neither an `i64` nor a `u64`.
    fn to_integer(&self) -> Option<i128> {
        let digits = [self.whole, self.fraction].concat();
        let significant = digits.trim_end_matches('0');
        if significant.is_empty() {
            return Some(0);
        }
        let zeros = self.exponent + self.whole.len() as i64 - significant.len() as i64;
        let scale = 10_u64.checked_pow(u32::try_from(zeros).ok()?)?;
        let magnitude = i128::from(significant.parse::<u64>().ok()?.checked_mul(scale)?);
        Some(if self.is_negative { -magnitude } else { magnitude }).filter(|n| *n >= i128::from(i64::MIN))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewritten(json: &str) -> String {
        String::from_utf8(with_plain_integers(json.as_bytes(), 2)).expect("text")
    }

    #[test]
    fn numbers_are_rewritten_exactly() {
        for (number, expected) in [
            ("1.799025403123e18", "1799025403123000000"),
            ("7587869753155574543.0", "7587869753155574543"),
            ("1.8446744073709551615E+19", "18446744073709551615"),
            ("-9.223372036854775808e18", "-9223372036854775808"),
            ("1200e-2", "12"),
            ("0.00012e5", "12"),
            ("-0.0", "0"),
            ("0e99999999999999999999", "0"),
            ("1.0000000000000000001", NOT_AN_INTEGER),
            ("1e-400", NOT_AN_INTEGER),
            ("1e-99999999999999999999", NOT_AN_INTEGER),
            ("1e400", NOT_AN_INTEGER),
            ("18446744073709551616", NOT_AN_INTEGER),
            ("-9223372036854775809", NOT_AN_INTEGER),
        ] {
            assert_eq!(rewritten(&format!(r#"{{"a": {number}}}"#)), format!(r#"{{"a": {expected}}}"#));
        }
    }

    #[test]
    fn strings_plain_integers_and_malformed_numbers_stay() {
        for json in
            [r#""1e3""#, "18446744073709551615", "-9223372036854775808", "01.0", "1.e3", "1e", "-", "1e+-2"]
        {
            assert_eq!(rewritten(json), json);
        }
        assert_eq!(rewritten("1e1 1e1 1e1"), "10 10 1e1");
    }

    proptest::proptest! {
        #[test]
        fn every_id_survives_scientific_notation(id in 10..=u64::MAX) {
            let digits = id.to_string();
            let (first, rest) = digits.split_at(1);
            assert_eq!(rewritten(&format!("{first}.{rest}e{}", rest.len())), digits);
        }
    }
}
