//! Creates certificates with cfssl, with the CA and the profiles from etcd's documentation.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use tempfile::TempDir;

/// The profiles. A certificate with `short` is already expired when it is created, because cfssl sets its start to
/// the past.
const PROFILES: &str = r#"{"signing": {"default": {"expiry": "43800h"}, "profiles": {
  "server": {"expiry": "43800h", "usages": ["signing", "key encipherment", "server auth"]},
  "client": {"expiry": "43800h", "usages": ["signing", "key encipherment", "client auth"]},
  "peer": {"expiry": "43800h", "usages": ["signing", "key encipherment", "server auth", "client auth"]},
  "short": {"expiry": "1s", "usages": ["signing", "key encipherment", "client auth"]}}}}"#;

/// The type of a certificate's key.
#[derive(Clone, Copy, Debug)]
pub(crate) enum KeyType {
    /// RSA with 2048 bits, written by cfssl as PKCS#1.
    Rsa,
    /// P-256, written by cfssl as SEC1.
    Ecdsa,
}

/// A directory with CAs and certificates.
#[derive(Debug)]
pub(crate) struct Pki {
    dir: TempDir,
}

impl Pki {
    /// Creates two CAs: `ca`, and `other`, which the members do not trust initially.
    pub(crate) fn new() -> anyhow::Result<Self> {
        let pki = Self { dir: tempfile::Builder::new().prefix("kvorum-tls-").tempdir()? };
        fs::write(pki.path("ca-config.json"), PROFILES)?;
        pki.create_ca("ca", "My own CA", KeyType::Rsa)?;
        pki.create_ca("other", "Another CA", KeyType::Ecdsa)?;
        Ok(pki)
    }

    /// The path of a file.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The path of a file as a command-line argument.
    pub(crate) fn path_arg(&self, name: &str) -> String {
        self.path(name).display().to_string()
    }

    /// Creates the certificate `name.pem` and its key `name-key.pem`, with the common name `name`, signed by
    /// `authority`.
    pub(crate) fn issue_certificate(
        &self,
        authority: &str,
        name: &str,
        profile: &str,
        hosts: &[&str],
        key: KeyType,
    ) -> anyhow::Result<()> {
        let hosts: Vec<String> = hosts.iter().map(|host| format!("{host:?}")).collect();
        let request =
            format!(r#"{{"CN": "{name}", "hosts": [{}], "key": {}}}"#, hosts.join(", "), cfssl_key_spec(key));
        fs::write(self.path("request.json"), request)?;
        let (ca, ca_key) = (format!("{authority}.pem"), format!("{authority}-key.pem"));
        let arguments = ["-ca", &ca, "-ca-key", &ca_key, "-config", "ca-config.json", "-profile", profile];
        let made = self.run_cfssl(&[&["gencert"][..], &arguments, &["request.json"]].concat())?;
        self.write_pem_files(name, &made)
    }

    /// Revokes a certificate of `ca`, and writes the CRL `crl.der`.
    pub(crate) fn revoke_certificate(&self, name: &str) -> anyhow::Result<()> {
        let serial = self.run_openssl(&["x509", "-noout", "-serial", "-in", &format!("{name}.pem")])?;
        let serial = serial.trim().trim_start_matches("serial=").to_owned();
        // cfssl expects a decimal number.
        let bytes: Vec<u32> = serial.chars().filter_map(|digit| digit.to_digit(16)).collect();
        fs::write(self.path("serials"), hex_to_decimal(&bytes))?;
        let list = self.run_cfssl(&["gencrl", "serials", "ca.pem", "ca-key.pem"])?;
        fs::write(self.path("crl.base64"), list)?;
        self.run_openssl(&["base64", "-d", "-A", "-in", "crl.base64", "-out", "crl.new"])?;
        Ok(fs::rename(self.path("crl.new"), self.path("crl.der"))?)
    }

    /// Replaces a file atomically: copies the new one, then renames it.
    pub(crate) fn replace_file(&self, source: &str, target: &str) -> anyhow::Result<()> {
        fs::copy(self.path(source), self.path("draft"))?;
        Ok(fs::rename(self.path("draft"), self.path(target))?)
    }

    /// Runs openssl in the directory.
    pub(crate) fn run_openssl(&self, arguments: &[&str]) -> anyhow::Result<String> {
        run_for_stdout(Command::new("openssl").args(arguments).current_dir(self.dir.path()))
    }

    fn create_ca(&self, name: &str, common_name: &str, key: KeyType) -> anyhow::Result<()> {
        let request = format!(r#"{{"CN": "{common_name}", "key": {}}}"#, cfssl_key_spec(key));
        fs::write(self.path("request.json"), request)?;
        let made = self.run_cfssl(&["gencert", "-initca", "request.json"])?;
        self.write_pem_files(name, &made)
    }

    fn run_cfssl(&self, arguments: &[&str]) -> anyhow::Result<String> {
        run_for_stdout(Command::new("cfssl").args(arguments).current_dir(self.dir.path()))
            .context("`make test-interop` installs golang-cfssl")
    }

    /// Runs `cfssljson -bare`.
    fn write_pem_files(&self, name: &str, made: &str) -> anyhow::Result<()> {
        fs::write(self.path("made.json"), made)?;
        run_for_stdout(
            Command::new("cfssljson").args(["-f", "made.json", "-bare", name]).current_dir(self.dir.path()),
        )?;
        ensure!(self.path(&format!("{name}.pem")).is_file(), "no certificate for {name}");
        Ok(())
    }
}

fn cfssl_key_spec(key: KeyType) -> &'static str {
    match key {
        KeyType::Rsa => r#"{"algo": "rsa", "size": 2048}"#,
        KeyType::Ecdsa => r#"{"algo": "ecdsa", "size": 256}"#,
    }
}

fn run_for_stdout(command: &mut Command) -> anyhow::Result<String> {
    let output = command.stdin(Stdio::null()).output().with_context(|| format!("run {command:?}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?} fails: {stderr}");
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Converts hexadecimal digits of any length to a decimal number.
fn hex_to_decimal(digits: &[u32]) -> String {
    // Starts with the lowest digit.
    let mut number = vec![0_u32];
    for digit in digits {
        let mut carry = *digit;
        for place in &mut number {
            carry += *place * 16;
            *place = carry % 10;
            carry /= 10;
        }
        while carry > 0 {
            number.push(carry % 10);
            carry /= 10;
        }
    }
    number.iter().rev().filter_map(|digit| char::from_digit(*digit, 10)).collect()
}
