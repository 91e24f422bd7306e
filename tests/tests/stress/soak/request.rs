//! A request as data, which can be both sent and printed.

use serde_json::Value;

/// A part of a target or a body. In their source, `$name` is a variable, and `<text>` is encoded as base64.
pub(super) enum Piece {
    Text(String),
    Variable(String),
    Base64(Vec<Piece>),
}

/// What the client does with the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expectation {
    Success,
    /// A status from 400 to 499.
    ClientError,
    /// Either of them, because it depends on when something expires.
    SuccessOrClientError,
    /// It reads this many lines of a stream, and closes the connection.
    Lines(usize),
}

pub(super) struct Request {
    pub(super) method: &'static str,
    pub(super) target: Vec<Piece>,
    pub(super) body: Vec<Piece>,
    pub(super) is_v2: bool,
    /// Whether root sends it instead of the cycle's user.
    pub(super) needs_root: bool,
    pub(super) expectation: Expectation,
    /// Fields of the response, and the variables that get their first values.
    pub(super) captures: Vec<(&'static str, String)>,
}

impl Request {
    /// A request to `/v2/<path>`.
    pub(super) fn v2(method: &'static str, path: &str, body: &str) -> Self {
        Self::new(method, &format!("/v2/{path}"), body)
    }

    /// A request for a v2 key. Empty options are left out.
    pub(super) fn v2_key(method: &'static str, path: &str, options: &[&str]) -> Self {
        let options: Vec<&str> = options.iter().copied().filter(|option| !option.is_empty()).collect();
        if options.is_empty() || matches!(method, "PUT" | "POST") {
            Self::v2(method, &format!("keys{path}"), &options.join("&"))
        } else {
            Self::v2(method, &format!("keys{path}?{}", options.join("&")), "")
        }
    }

    /// A request to `/v3/<path>`.
    pub(super) fn v3(path: &str, body: &Value) -> Self {
        Self::new("POST", &format!("/v3/{path}"), &body.to_string())
    }

    fn new(method: &'static str, target: &str, body: &str) -> Self {
        Self {
            method,
            target: parse(target),
            body: parse(body),
            is_v2: target.starts_with("/v2/"),
            needs_root: false,
            expectation: Expectation::Success,
            captures: Vec::new(),
        }
    }

    pub(super) fn by_root(self) -> Self {
        Self { needs_root: true, ..self }
    }

    pub(super) fn expecting(self, expectation: Expectation) -> Self {
        Self { expectation, ..self }
    }

    pub(super) fn capturing(mut self, field: &'static str, variable: &str) -> Self {
        self.captures.push((field, variable.to_owned()));
        self
    }

    /// The variable that has its `Authorization` header, once somebody has logged in.
    pub(super) fn authorization_variable(&self) -> &'static str {
        match (self.is_v2, self.needs_root) {
            (true, true) => "rootBasic",
            (true, false) => "userBasic",
            (false, true) => "rootToken",
            (false, false) => "userToken",
        }
    }
}

fn parse(mut source: &str) -> Vec<Piece> {
    let mut pieces = Vec::new();
    while !source.is_empty() {
        let (piece, rest) = if let Some(rest) = source.strip_prefix('<') {
            let (inside, rest) = rest.split_once('>').expect("the generator closes its brackets");
            (Piece::Base64(parse(inside)), rest)
        } else if let Some(rest) = source.strip_prefix('$') {
            let (name, rest) =
                rest.split_at(rest.find(|char: char| !char.is_alphanumeric()).unwrap_or(rest.len()));
            (Piece::Variable(name.to_owned()), rest)
        } else {
            let (text, rest) = source.split_at(source.find(['<', '$']).unwrap_or(source.len()));
            (Piece::Text(text.to_owned()), rest)
        };
        pieces.push(piece);
        source = rest;
    }
    pieces
}
