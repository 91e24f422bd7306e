//! Parts that known clients send, and that are ignored whatever the rules say. The list is closed: it can never be complete, so a
//! further client that is refused calls for a better rule.

/// A part of a request that has no effect.
#[derive(Debug)]
pub(crate) enum Part {
    /// A field of a JSON object, after the name of its message or of its v2 body.
    Field(&'static str, &'static str),
    /// A parameter in the URL of a route that has none.
    Query(&'static str),
    /// A request for a v2 key with one of these methods and all these parameters. The first parameter is the ignored one.
    Parameter(&'static [&'static str], &'static [(&'static str, &'static str)]),
}

/// Each client, and what it sends.
const SENT: &[(&str, Part)] = &[
    // It means "no condition".
    ("Patroni", Part::Parameter(&["PUT", "DELETE"], &[("prevIndex", "0")])),
    ("APISIX up to 1.5", Part::Parameter(&["PUT"], &[("prev_exist", "false"), ("dir", "true")])),
    // Its users write `?method=POST`, which etcd does not need.
    ("clients of grpc-websocket-proxy", Part::Query("method")),
    ("etcd-aws-cluster", Part::Field("member", "name")),
];

/// Whether a real client sends such a part.
pub(crate) fn is_sent(is_part: impl Fn(&Part) -> bool) -> bool {
    SENT.iter().any(|(_, part)| is_part(part))
}
