//! The step that checks the settings on a machine, with the program that will run.

use deploy::Check;
use flags::Flag;

use super::super::spec::{flag_in, is_loopback_url};
use super::machine::Machine;
use super::relay::say;
use crate::error::CliError;

impl Machine {
    pub(super) fn check_settings(&self, variables: &[String]) -> Result<Check, CliError> {
        let reply = self.connection.step(&["check"], variables)?;
        if reply.status != 0 {
            return Ok(Check::Failed(reply.report()));
        }
        let warnings = || reply.output.lines().filter(|line| line.starts_with("warning:"));
        if let Some(warning) = warnings().find(|warning| self.ignores_new_setting(warning)) {
            return Ok(Check::Failed(warning.trim_start_matches("warning:").trim_start().to_owned()));
        }
        warnings().try_for_each(say)?;
        Ok(match self.open_api()? {
            Some(api) => Check::Failed(format!(
                "bind-address would open the client port, but the member does not refuse {api} clients without a password. Start it \
                 on loopback, turn on users, and revoke the guest of v2. Or set initial-root-password to true"
            )),
            None => Check::Passed,
        })
    }

    /// Whether the warning says that a setting has no effect, which the member does not have yet.
    fn ignores_new_setting(&self, warning: &str) -> bool {
        let is_new = |flag: &&Flag| {
            let value = self.spec.flag(flag.name);
            !value.is_empty() && self.installed().is_none_or(|own| flag_in(own, flag.name) != value)
        };
        Flag::all().filter(is_new).any(|flag| {
            let (name, variable) = (flag.name, flag.env_var_name());
            [
                format!("--{name} has no effect"),
                format!("--{name} is no longer supported"),
                format!("variable {variable} is not a setting"),
            ]
            .iter()
            .any(|words| warning.contains(words))
                || warning.contains("no backup can be written") && warning.contains(&format!("(--{name})"))
        })
    }

    /// An API that asks for no password, if the settings open a client port that is on loopback. No request changes a key.
    fn open_api(&self) -> Result<Option<&'static str>, CliError> {
        let opens_port =
            |url: &&str| is_loopback_url(url) && !self.spec.is_protected() && self.inspection.has_data;
        let recorded = self.inspection.served_urls.as_deref();
        let client_url = self.installed().map(|own| flag_in(own, "listen-client-urls")).or(recorded);
        let Some(client_url) = client_url.filter(opens_port) else { return Ok(None) };
        let fetch = |path: &str, options: &[&str]| {
            let url = format!("{client_url}{path}");
            let words =
                [&["fetch", "--insecure", "--write-out", " status %{http_code}", &url], options].concat();
            self.connection.step(&words, &[]).map(|reply| reply.output)
        };
        // With client-cert-auth, authentication refuses the certificate's name before it misses the user.
        let range = fetch("/v3/kv/range", &["--data", r#"{"key":"AA=="}"#])?;
        if !["user name is empty", "CommonName of client"].iter().any(|words| range.contains(words)) {
            return Ok(Some("v3"));
        }
        // No key has this name. The root directory is missing only if v2 is turned off.
        let missing = format!("/v2/keys/_apply-{:x}", rand::random::<u128>());
        let v2 = [fetch("/v2/keys/", &[])?, fetch(&missing, &["--request", "DELETE"])?];
        let is_closed =
            ["status 401", "status 404"].iter().any(|status| v2.iter().all(|text| text.ends_with(status)));
        Ok((!is_closed).then_some("v2"))
    }
}
