//! The value of `--auth-token`.

use std::path::PathBuf;
use std::time::Duration;

/// The type of tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Options {
    /// Simple tokens.
    Simple,
    /// Signed tokens.
    Signed(SignedOptions),
}

/// The options of signed tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedOptions {
    /// The only signing method that is accepted.
    pub method: Method,
    /// The file with the key for verification.
    pub public_key: Option<PathBuf>,
    /// The file with the signing key, or with the secret for HMAC.
    pub private_key: Option<PathBuf>,
    /// How long a token is valid.
    pub ttl: Duration,
    /// Unknown options.
    pub unknown: Vec<String>,
}

/// A signing method, with its name in tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names of RFC 7518 and RFC 8037")]
pub enum Method {
    Rs256,
    Rs384,
    Rs512,
    Ps256,
    Ps384,
    Ps512,
    Es256,
    Es384,
    Es512,
    Hs256,
    Hs384,
    Hs512,
    EdDsa,
}

/// Why the options are invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OptionsError {
    /// The token type is neither simple nor jwt.
    #[error("auth: invalid auth options: unknown token type {0:?}; use simple or jwt")]
    Type(String),
    /// An option does not have the form `name=value`.
    #[error("auth: invalid auth options: {0:?} is not of the form name=value")]
    Form(String),
    /// An option is given twice.
    #[error("auth: invalid auth options: {0} is given twice")]
    Twice(String),
    /// The signing method is unknown.
    #[error(
        "auth: invalid auth options: unknown sign-method {0:?}; use one of RS256, RS384, RS512, PS256, PS384, PS512, \
         ES256, ES384, ES512, HS256, HS384, HS512, EdDSA"
    )]
    Method(String),
    /// The TTL is not a duration.
    #[error("auth: invalid auth options: ttl {0:?} is not a duration such as 10m")]
    Ttl(String),
}

/// etcd's default TTL for signed tokens.
const DEFAULT_TTL: Duration = Duration::from_mins(5);

impl Method {
    const ALL: [(&'static str, Self); 13] = [
        ("RS256", Self::Rs256),
        ("RS384", Self::Rs384),
        ("RS512", Self::Rs512),
        ("PS256", Self::Ps256),
        ("PS384", Self::Ps384),
        ("PS512", Self::Ps512),
        ("ES256", Self::Es256),
        ("ES384", Self::Es384),
        ("ES512", Self::Es512),
        ("HS256", Self::Hs256),
        ("HS384", Self::Hs384),
        ("HS512", Self::Hs512),
        ("EdDSA", Self::EdDsa),
    ];

    /// The method with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().find(|(known, _)| *known == name).map(|(_, method)| *method)
    }
}

impl Options {
    /// Parses `simple` or `jwt,name=value,…`. `duration` parses a duration in Go's format.
    pub fn parse(text: &str, duration: impl Fn(&str) -> Option<Duration>) -> Result<Self, OptionsError> {
        let mut parts = text.split(',');
        let kind = parts.next().unwrap_or_default();
        let mut pairs: Vec<(&str, &str)> = Vec::new();
        for part in parts {
            let form = || OptionsError::Form(part.to_owned());
            let (name, value) = part.split_once('=').ok_or_else(form)?;
            if value.contains('=') {
                return Err(form());
            }
            if pairs.iter().any(|(known, _)| *known == name) {
                return Err(OptionsError::Twice(name.to_owned()));
            }
            pairs.push((name, value));
        }
        match kind {
            "simple" => Ok(Self::Simple),
            "jwt" => Ok(Self::Signed(SignedOptions::from_pairs(&pairs, duration)?)),
            other => Err(OptionsError::Type(other.to_owned())),
        }
    }
}

impl SignedOptions {
    fn from_pairs(
        pairs: &[(&str, &str)],
        duration: impl Fn(&str) -> Option<Duration>,
    ) -> Result<Self, OptionsError> {
        const KNOWN: [&str; 4] = ["sign-method", "pub-key", "priv-key", "ttl"];
        let of = |name: &str| pairs.iter().find(|(known, _)| *known == name).map_or("", |(_, value)| *value);
        let file = |name: &str| Some(of(name)).filter(|path| !path.is_empty()).map(PathBuf::from);
        let ttl = match of("ttl") {
            "" => DEFAULT_TTL,
            text => duration(text).ok_or_else(|| OptionsError::Ttl(text.to_owned()))?,
        };
        let method = of("sign-method");
        let unknown = pairs.iter().map(|(name, _)| *name).filter(|name| !KNOWN.contains(name));
        Ok(Self {
            method: Method::named(method).ok_or_else(|| OptionsError::Method(method.to_owned()))?,
            public_key: file("pub-key"),
            private_key: file("priv-key"),
            ttl,
            unknown: unknown.map(str::to_owned).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_options_parse_in_any_order_and_errors_are_named() {
        let seconds = |text: &str| text.strip_suffix('s')?.parse().ok().map(Duration::from_secs);
        let parse = |text: &str| Options::parse(text, seconds);
        assert_eq!(parse("simple"), Ok(Options::Simple));
        let expect = SignedOptions {
            method: Method::Ps384,
            public_key: Some("a.pub".into()),
            private_key: None,
            ttl: Duration::from_secs(90),
            unknown: vec!["x".into()],
        };
        let signed = Ok(Options::Signed(expect));
        assert_eq!(parse("jwt,ttl=90s,x=y,pub-key=a.pub,sign-method=PS384"), signed);
        for bad in
            ["", "none", "jwt", "jwt,sign-method=none", "jwt,sign-method=HS256,ttl=1y", "jwt,a", "jwt,a=b=c"]
        {
            let error = parse(bad).expect_err(bad).to_string();
            assert!(error.starts_with("auth: invalid auth options"), "{error}");
        }
        assert_eq!(parse("jwt,a=1,a=2"), Err(OptionsError::Twice("a".into())));
    }
}
