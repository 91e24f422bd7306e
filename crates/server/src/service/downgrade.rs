//! Downgrades: no version of Kvorum needs an older data format, so a downgrade never starts. Requests get etcd's
//! responses.

use api::{ApiError, Downgrade, Reply};

use crate::member::Member;

impl Member {
    /// Answers a downgrade request.
    pub(crate) fn handle_downgrade(&self, action: &Downgrade) -> Result<Reply<String>, ApiError> {
        match action {
            Downgrade::Validate(version) | Downgrade::Enable(version) => {
                if is_version(version) {
                    Err(ApiError::BadDowngrade)
                } else {
                    Err(ApiError::BadVersion)
                }
            }
            // No downgrade is running, so there is nothing to cancel.
            Downgrade::Cancel => {
                Ok(self.build_reply(self.revision(), major_minor(api::version::CLUSTER).to_owned()))
            }
        }
    }
}

/// Whether a text is a version: two or three numbers, optionally with a suffix as in semantic versions.
fn is_version(text: &str) -> bool {
    let (core, rest) = match text.find(['-', '+']) {
        Some(at) => (&text[..at], &text[at + 1..]),
        None => (text, "0"),
    };
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let parts: Vec<&str> = core.split('.').collect();
    let is_core = parts.iter().all(|part| is_number(part));
    let is_rest = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'+');
    is_core && matches!(parts.len(), 2 | 3) && !rest.is_empty() && rest.bytes().all(is_rest)
}

fn major_minor(version: &str) -> &str {
    version.rsplit_once('.').map_or(version, |(minor, _)| minor)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_syntax_accepts_two_or_three_numbers() {
        for text in ["3.4", "3.4.0", "3.4.0-rc.1", "4.0", "3.4.7+build"] {
            assert!(is_version(text), "{text}");
        }
        for text in ["", "3", "x", "3.", "3.4.", "3.x", "v3.4", "3.4.0-", "1.2.3.4"] {
            assert!(!is_version(text), "{text}");
        }
        assert_eq!(major_minor("3.7.0"), "3.7");
    }
}
