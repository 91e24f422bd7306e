//! Runs HAProxy and nginx with the configurations of the guide. Only the addresses are replaced.

use std::fs::{self, File};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use ::tests::{free_port, repository_root, until};
use anyhow::{Context as _, ensure};

use super::TIMEOUT;

const GUIDE: &str = "docs/operations/clients.md";

/// Stands in for Debian's nginx.conf, which needs root and serves port 80.
const NGINX_MAIN: &str = "load_module /usr/lib/nginx/modules/ngx_stream_module.so;
daemon off; master_process off; pid nginx.pid; error_log stderr; events {}";

pub(super) struct Balancer {
    pub(super) program: &'static str,
    pub(super) url: String,
    process: Child,
}

impl Balancer {
    /// Starts `haproxy` or `nginx` in front of three members.
    pub(super) fn start(program: &'static str, member_urls: &[String], dir: &Path) -> anyhow::Result<Self> {
        let address = format!("127.0.0.1:{}", free_port()?);
        let mut config = config_from_guide(program, &address, member_urls)?;
        let file = dir.join(format!("{program}.conf"));
        let mut command = Command::new(Path::new("/usr/sbin").join(program));
        if program == "nginx" {
            config.insert_str(0, NGINX_MAIN);
            command.arg("-p").arg(dir).args(["-e", "stderr", "-c"]);
        } else {
            command.args(["-db", "-n", "200", "-f"]);
        }
        fs::write(&file, config)?;
        let log = file.with_extension("log");
        let process = command
            .arg(&file)
            .stdin(Stdio::null())
            .stderr(File::create(&log)?)
            .spawn()
            .with_context(|| format!("start {program}; `make test-full PART=maintenance` installs it"))?;
        let balancer = Self { program, url: format!("https://{address}"), process };
        until(TIMEOUT, || TcpStream::connect(&address).ok()).with_context(|| {
            format!("{program} does not listen: {}", fs::read_to_string(&log).unwrap_or_default())
        })?;
        Ok(balancer)
    }
}

impl Drop for Balancer {
    fn drop(&mut self) {
        drop((self.process.kill(), self.process.wait()));
    }
}

fn config_from_guide(program: &str, address: &str, member_urls: &[String]) -> anyhow::Result<String> {
    let guide = fs::read_to_string(repository_root().join(GUIDE))?;
    let block = guide.split("```").find_map(|block| block.strip_prefix(program));
    let mut config = block
        .with_context(|| format!("{GUIDE} has no block for {program}"))?
        .replace("10.0.0.10:2379", address);
    for (number, url) in (1..).zip(member_urls) {
        config = config.replace(&format!("10.0.0.{number}:2379"), url.trim_start_matches("https://"));
    }
    ensure!(!config.contains("10.0.0."), "{GUIDE} has an address that the test does not replace: {config}");
    Ok(config)
}
