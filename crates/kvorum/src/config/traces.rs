//! The settings for traces, from etcd's flags or from OpenTelemetry's variables alone.
//!
//! Connections that are not supported (TLS, OTLP over HTTP) are rejected with the name of the flag or variable that
//! asks for them.

use flags::settings::Settings;
use telemetry::TraceSettings;

use crate::config::bool_flag;

/// Variables with the address of the collector.
const ENDPOINTS: [&str; 2] = ["OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT"];
/// Variables that disable TLS for a collector without a scheme.
const INSECURE: [&str; 2] = ["OTEL_EXPORTER_OTLP_TRACES_INSECURE", "OTEL_EXPORTER_OTLP_INSECURE"];
/// Variables with the protocol of the collector.
const PROTOCOLS: [&str; 2] = ["OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "OTEL_EXPORTER_OTLP_PROTOCOL"];

/// Why the settings for traces are rejected.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TraceConfigError {
    /// The collector would need TLS.
    #[error(
        "{0} requires TLS to the trace collector, which is not supported; use http://HOST:PORT, for example of a \
         local collector that forwards the traces over TLS"
    )]
    Tls(String),
    /// The collector would need OTLP over HTTP.
    #[error(
        "{0} is not supported: traces are sent over gRPC only; set {name}=grpc and use the gRPC port of the collector \
         (usually 4317)",
        name = .0.split('=').next().unwrap_or_default()
    )]
    Protocol(String),
}

/// The settings for traces, or `None` if they are not enabled. Flags override variables.
pub fn read_settings(
    settings: &Settings,
    environment: &[(String, String)],
) -> Result<Option<TraceSettings>, TraceConfigError> {
    let variable = |name: &str| {
        let found = environment.iter().find(|(known, _)| known == name);
        found.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
    };
    if bool_flag(settings, "enable-distributed-tracing") {
        let given = |flag: &str| Some(settings.value(flag)).filter(|value| !value.is_empty());
        let text = |flag: &str| given(flag).map(str::to_owned);
        let address = given("distributed-tracing-address");
        if let Some(address) = address.filter(|address| is_https_url(address)) {
            return Err(TraceConfigError::Tls(format!("--distributed-tracing-address={address}")));
        }
        return Ok(Some(TraceSettings {
            endpoint: address.map(with_default_http_scheme),
            service: text("distributed-tracing-service-name"),
            instance: text("distributed-tracing-instance-id"),
            per_million: settings.value("distributed-tracing-sampling-rate").parse().ok(),
        }));
    }
    let is_off = variable("OTEL_SDK_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true"))
        || variable("OTEL_TRACES_EXPORTER").is_some_and(|value| value != "otlp");
    let first = |names: &[&'static str]| names.iter().find_map(|name| Some((*name, variable(name)?)));
    let Some((name, address)) = first(&ENDPOINTS).filter(|_| !is_off) else { return Ok(None) };
    // OpenTelemetry uses TLS for an address without a scheme, unless a variable disables it.
    let is_insecure = first(&INSECURE).is_some_and(|(_, value)| value.eq_ignore_ascii_case("true"));
    if is_https_url(address) || !(address.contains("://") || is_insecure) {
        return Err(TraceConfigError::Tls(format!("{name}={address}")));
    }
    if let Some((name, protocol)) = first(&PROTOCOLS).filter(|(_, protocol)| *protocol != "grpc") {
        return Err(TraceConfigError::Protocol(format!("{name}={protocol}")));
    }
    Ok(Some(TraceSettings {
        service: variable("OTEL_SERVICE_NAME").is_none().then(|| "kvorum".to_owned()),
        ..TraceSettings::default()
    }))
}

fn is_https_url(address: &str) -> bool {
    address.get(..8).is_some_and(|scheme| scheme.eq_ignore_ascii_case("https://"))
}

/// The address in etcd's flag has no scheme.
fn with_default_http_scheme(address: &str) -> String {
    if address.contains("://") { address.to_owned() } else { format!("http://{address}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flags::parse::{ParsedArgs, parse};

    fn expect_trace_settings(words: &[&str], environment: &[(&str, &str)]) -> Option<TraceSettings> {
        parse_trace_settings(words, environment).expect("supported")
    }

    fn parse_trace_settings(
        words: &[&str],
        environment: &[(&str, &str)],
    ) -> Result<Option<TraceSettings>, TraceConfigError> {
        let environment: Vec<(String, String)> =
            environment.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let words = words.iter().map(ToString::to_string);
        let Ok(ParsedArgs::Run(settings)) = parse(words, environment.iter().cloned()) else {
            panic!("invalid flags")
        };
        read_settings(&settings, &environment)
    }

    #[test]
    fn etcd_flags_and_their_old_names_enable_tracing() {
        assert_eq!(expect_trace_settings(&[], &[]), None);
        let found = expect_trace_settings(
            &[
                "--experimental-enable-distributed-tracing",
                "--experimental-distributed-tracing-sampling-rate=100",
                "--distributed-tracing-instance-id=m1",
            ],
            &[("OTEL_EXPORTER_OTLP_ENDPOINT", "http://other:4317")],
        );
        let expect = TraceSettings {
            endpoint: Some("http://localhost:4317".to_owned()),
            service: Some("etcd".to_owned()),
            instance: Some("m1".to_owned()),
            per_million: Some(100),
        };
        assert_eq!(found, Some(expect));
    }

    #[test]
    fn otel_variables_alone_enable_tracing() {
        let endpoint = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://collector:4317");
        let found = expect_trace_settings(&[], &[endpoint]);
        let expect = TraceSettings { service: Some("kvorum".to_owned()), ..TraceSettings::default() };
        assert_eq!(found, Some(expect));
        let named = expect_trace_settings(&[], &[endpoint, ("OTEL_SERVICE_NAME", "kv")]);
        assert_eq!(named, Some(TraceSettings::default()));
        assert_eq!(expect_trace_settings(&[], &[endpoint, ("OTEL_TRACES_EXPORTER", "none")]), None);
        assert_eq!(expect_trace_settings(&[], &[endpoint, ("OTEL_SDK_DISABLED", "true")]), None);
        assert_eq!(expect_trace_settings(&[], &[("OTEL_EXPORTER_OTLP_ENDPOINT", "")]), None);
    }

    #[test]
    fn collector_over_tls_or_http_is_refused() {
        let tls = |what: &str| Err(TraceConfigError::Tls(what.to_owned()));
        let flags = ["--enable-distributed-tracing", "--distributed-tracing-address=https://collector:4317"];
        assert_eq!(
            parse_trace_settings(&flags, &[]),
            tls("--distributed-tracing-address=https://collector:4317")
        );
        let endpoint = |value| ("OTEL_EXPORTER_OTLP_ENDPOINT", value);
        for address in ["https://collector:4317", "HTTPS://collector", "collector:4317"] {
            let expect = tls(&format!("OTEL_EXPORTER_OTLP_ENDPOINT={address}"));
            assert_eq!(parse_trace_settings(&[], &[endpoint(address)]), expect);
        }
        let insecure = ("OTEL_EXPORTER_OTLP_INSECURE", "true");
        assert!(expect_trace_settings(&[], &[endpoint("collector:4317"), insecure]).is_some());
        let collector = endpoint("http://collector:4318");
        let http = ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf");
        let refused = parse_trace_settings(&[], &[collector, http]).expect_err("OTLP over HTTP is rejected");
        let text = "OTEL_EXPORTER_OTLP_PROTOCOL=http/protobuf is not supported: traces are sent over gRPC only; set \
            OTEL_EXPORTER_OTLP_PROTOCOL=grpc and use the gRPC port of the collector (usually 4317)";
        assert_eq!(refused.to_string(), text);
        assert!(
            expect_trace_settings(&[], &[collector, http, ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "grpc")])
                .is_some()
        );
        // A protocol alone does not enable traces, so it does not prevent the start.
        assert_eq!(expect_trace_settings(&[], &[http]), None);
    }
}
