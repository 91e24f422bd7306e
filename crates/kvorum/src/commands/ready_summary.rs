//! What a member prints on a terminal when it is ready, instead of the log lines that scripts wait for.

use std::io::IsTerminal as _;

use flags::Flag;
use flags::settings::Settings;
use types::MemberUrl;

use crate::config::Config;
use crate::help;

/// Whether a person reads the log, and has not asked for etcd's.
pub(super) fn is_enabled(program: &str, settings: &Settings) -> bool {
    let is_log_flag = |flag: &Flag| flag.name.starts_with("log") || flag.name == "debug";
    program != "etcd"
        && std::io::stderr().is_terminal()
        && !Flag::all().any(|flag| is_log_flag(flag) && settings.is_set(flag.name))
}

/// The version, the URLs, the data directory and what protects the member.
pub(super) fn ready_text(config: &Config, member: &server::Member) -> String {
    let list = |urls: &[MemberUrl]| urls.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let tls = |urls: &[MemberUrl]| match urls.iter().filter(|url| url.scheme().is_tls()).count() {
        0 => "no TLS",
        count if count < urls.len() => "TLS on some URLs",
        _ => "TLS",
    };
    let on = |is_on: bool| if is_on { "on" } else { "off" };
    let v2 = api::V2Api::v2_auth(member).filter(|_| config.server.api.enable_v2);
    let v2 = v2.map_or_default(|auth| {
        format!(", v2 {}", if auth.follows_v3() { "with the users of v3" } else { on(auth.is_enabled()) })
    });
    let web = config.listen_client_urls.iter().find(|url| config.enable_ui && !url.scheme().is_file());
    let web =
        web.map(|url| url.to_string().replace("//0.0.0.0:", "//127.0.0.1:").replace("//[::]:", "//[::1]:"));
    format!(
        "\nKvorum {} is ready, as the member {:?}\n\n  Clients   {} ({})\n  Peers     {} ({})\n  Data      {}\n  \
         Logins    v3 {}{v2}\n{}\nCtrl-C stops it.\n\n",
        help::VERSION,
        config.server.cluster.name,
        list(&config.listen_client_urls),
        tls(&config.listen_client_urls),
        list(&config.listen_peer_urls),
        tls(&config.listen_peer_urls),
        std::path::absolute(&config.data_dir).as_ref().unwrap_or(&config.data_dir).display(),
        on(api::AuthApi::auth_enabled(member)),
        web.map_or_default(|url| format!("  Console   {url}/ui/\n")),
    )
}
