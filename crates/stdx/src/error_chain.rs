//! Formats an error with all of its causes.

use std::error::Error;

/// `error` and its causes in one line, for logs and messages. A cause that the text already has is not repeated.
pub fn error_chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let part = format!(": {error}");
        if !text.contains(&part) {
            text.push_str(&part);
        }
        cause = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[derive(Debug)]
    struct TestErrorWithSource(io::Error);

    impl std::fmt::Display for TestErrorWithSource {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("cannot read a")
        }
    }

    impl Error for TestErrorWithSource {
        fn source(&self) -> Option<&(dyn Error + 'static)> {
            Some(&self.0)
        }
    }

    #[test]
    fn error_chain_appends_sources() {
        assert_eq!(error_chain(&TestErrorWithSource(io::Error::other("disk"))), "cannot read a: disk");
    }
}
