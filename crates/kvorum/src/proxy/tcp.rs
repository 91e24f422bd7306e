//! `kvorum gateway start`.

use ::proxy::{Port, TcpProxy};
use telemetry::Registry;
use tls::{AllowedNames, ClientSettings, PortKind, Protocol, Trust};
use tracing::info;

use crate::proxy::flags::Options;
use crate::proxy::{RunningProxy, StartError};

pub(crate) async fn start(options: &Options) -> Result<RunningProxy, StartError> {
    let (registry, address) = (Registry::new(), options.text_value("listen-addr"));
    let listener = options.bind_listener("listen-addr", address).await?;
    let mut endpoints = options.endpoints(listener.local_addr()?)?;
    if endpoints.srv.is_none() || endpoints.accepts_insecure {
        options.warn_if_set(
            &["trusted-ca-file"],
            "it applies only to --discovery-srv without --insecure-discovery",
        );
    } else if let Some(file) = options.path_value("trusted-ca-file") {
        let settings = ClientSettings {
            side: PortKind::Client,
            pair: None,
            trust: Trust::File(file),
            allowed: AllowedNames::All,
            server_name: None,
            protocol: Protocol::default(),
            inside: Vec::new(),
        };
        endpoints.verifier = Some(tls::Client::new(settings, &registry)?);
        tokio::spawn(
            tls::CertMonitor::default()
                .with_client("member", endpoints.verifier.as_ref())
                .run(registry.clone()),
        );
    }
    if options.text_value("metrics-addr").is_empty() {
        options.warn_if_set(
            &["cors", "host-whitelist"],
            "it applies only to --metrics-addr; set it at the members",
        );
    }
    let running = RunningProxy::new(&registry, &gateway::Limits::default())?;
    let proxy = TcpProxy::new(endpoints, options.duration_value("retry-delay").unwrap_or_default());
    proxy.start(&running.server, Port::new(listener, None), options.metrics_port(None).await?).await?;
    info!(address, "ready to proxy client requests");
    Ok(running)
}
