//! The secrets in the administrator's folder: the CA, root's password, and what the members get of them.
//!
//! INVARIANT: the CA and the password are created once, with the folder. If one is missing later, that is an error, because
//! members with a new one could not work with the others. Only the CA's certificate is issued again, with the same key.

use std::fs;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use rand::distr::{Alphanumeric, SampleString as _};
use tls::{CertPair, CertRequest, generate_certs};
use types::{PasswordFileError, PasswordLine};

use super::description::Description;
use super::directory::{
    ClusterDir, PASSWORD_FILE, PRIVATE, PRIVATE_EXECUTABLE, create_dir, failed, invalid, partial_path,
    read_text, remove_file, sync_parent, write_file,
};
use crate::error::{CliError, CliResult};
use crate::output::eprint_line;
use crate::password::{PASSWORD_HASH_FILE, hash_line};

pub(super) const CA_CERT: &str = "ca.pem";
const CA_FILES: [&str; 2] = [CA_CERT, "ca-key.pem"];
/// The members share these certificates. They are kept, so that an edit of the description changes none.
const MEMBER_CERTS: &str = "member-certs";
const MEMBER_FILES: [&str; 4] = ["server.pem", "server-key.pem", "peer.pem", "peer-key.pem"];
/// The administrator needs this certificate if the members have `--client-cert-auth`.
pub(super) const CLIENT_FILES: [&str; 2] = ["client.pem", "client-key.pem"];
/// Prometheus needs this certificate if the members have `--client-cert-auth`.
const MONITORING_FILES: [&str; 2] = ["monitoring.pem", "monitoring-key.pem"];
/// A member takes a common name for a user's name. Users have no colon in theirs, because `--user` ends the name there.
const MONITORING_NAME: &str = "kvorum:monitoring";
/// The hosts for which these certificates were made, one per line.
const HOSTS_FILE: &str = "hosts";

/// About 190 bits.
const PASSWORD_LENGTH: usize = 32;
const VALIDITY: Duration = Duration::from_hours(24 * 1825);
const CA_VALIDITY: Duration = Duration::from_hours(24 * 3650);
/// Every command renews what expires within this time.
const RENEWAL_PERIOD: Duration = Duration::from_hours(24 * 90);
const DAY_SECONDS: u64 = 24 * 3600;

/// When the members get new certificates.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Renewal {
    /// If the hosts have changed, or a certificate expires within [`RENEWAL_PERIOD`].
    IfNeeded,
    Always,
}

pub(super) struct Credentials {
    pub(super) password: String,
    /// The files of each machine's folder `certs`, by name.
    pub(super) member_files: Vec<(&'static str, Vec<u8>)>,
    /// The client certificate of Prometheus and its key, by name.
    pub(super) monitoring_files: Vec<(&'static str, Vec<u8>)>,
}

impl Credentials {
    /// Creates the administrator's folder with a new CA and password. An interrupted command may have done so already.
    pub(super) fn create_new(dir: &ClusterDir) -> CliResult {
        let admin = dir.admin();
        if admin.exists() {
            return Ok(());
        }
        let staged = partial_path(&admin);
        create_empty_dir(&staged)?;
        let signed = staged.join(MEMBER_CERTS);
        sign(None, &signed, &[])?;
        copy(&CA_FILES, &signed, &staged)?;
        fs::remove_dir_all(&signed).map_err(failed("remove", &signed))?;
        write_password(&staged, &Alphanumeric.sample_string(&mut rand::rng(), PASSWORD_LENGTH))?;
        rename(&staged, &admin)
    }

    /// Fails if the CA could not sign a certificate.
    pub(super) fn check_ca(dir: &ClusterDir) -> CliResult {
        let signed = partial_path(&dir.admin().join(MEMBER_CERTS));
        sign(Some(&dir.admin()), &signed, &[])?;
        fs::remove_dir_all(&signed).map_err(failed("remove", &signed))
    }

    pub(super) fn load(
        dir: &ClusterDir,
        description: &Description,
        renewal: Renewal,
    ) -> Result<Self, CliError> {
        let admin = dir.admin();
        let password = read_password(&admin)?;
        // New certificates are of no use beyond the end of the CA's.
        renew_ca_before(&admin, if renewal == Renewal::Always { VALIDITY } else { RENEWAL_PERIOD })?;
        let mut member_files = vec![
            (CA_CERT, read(&admin.join(CA_CERT))?),
            (PASSWORD_HASH_FILE, password_hash(&admin, &password)?),
        ];
        let certs = admin.join(MEMBER_CERTS);
        let hosts = description.members.iter().map(|member| member.host.to_string());
        let hosts: Vec<String> = hosts.chain(description.extra_hosts.clone()).collect();
        let is_current = fs::read_to_string(certs.join(HOSTS_FILE))
            .is_ok_and(|listed| listed.lines().eq(&hosts))
            && MEMBER_FILES.chunks(2).all(|pair| is_usable(&certs, pair))
            && is_usable(&admin, &CLIENT_FILES);
        if renewal == Renewal::Always || !is_current {
            renew(&admin, &hosts)?;
        } else if !is_usable(&admin, &MONITORING_FILES) {
            renew_monitoring_cert(&admin)?;
        }
        let mut monitoring_files = Vec::new();
        for name in MONITORING_FILES {
            monitoring_files.push((name, read(&admin.join(name))?));
        }
        for name in MEMBER_FILES {
            member_files.push((name, read(&certs.join(name))?));
        }
        Ok(Self { password, member_files, monitoring_files })
    }
}

pub(super) fn read_password(admin: &Path) -> Result<String, CliError> {
    let path = admin.join(PASSWORD_FILE);
    let text = read_text(&path)?;
    let line = text.trim_end_matches('\n');
    let cause = match PasswordLine::parse(&text) {
        Ok(PasswordLine::Plain(password)) if !password.contains(char::is_control) => {
            return Ok(password.to_owned());
        }
        // The cluster has this password already, however unusual it is.
        _ if kept_hash(admin, line).is_some() => return Ok(line.to_owned()),
        Ok(PasswordLine::Plain(_)) => PasswordFileError::Invisible.to_string(),
        Ok(PasswordLine::Hash(_)) => "the file has a hash, with which nobody can log in".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(invalid(&path, &format!("{cause}; it must have only root's password, on one line")))
}

/// Also writes the hash, which tells [`read_password`] that the password is meant as it is.
fn write_password(admin: &Path, password: &str) -> CliResult {
    password_hash(admin, password)?;
    write_file(&admin.join(PASSWORD_FILE), format!("{password}\n").as_bytes(), PRIVATE)
}

/// The content of the file with the hash, if that fits `password`.
fn kept_hash(admin: &Path, password: &str) -> Option<String> {
    let kept = fs::read_to_string(admin.join(PASSWORD_HASH_FILE)).ok()?;
    bcrypt::verify(password, kept.trim_end()).ok()?.then_some(kept)
}

/// A hash has a random salt. So it is kept while it fits, and a restore can tell that a backup has the same password.
fn password_hash(admin: &Path, password: &str) -> Result<Vec<u8>, CliError> {
    if let Some(kept) = kept_hash(admin, password) {
        return Ok(kept.into());
    }
    let line =
        hash_line(password).map_err(|error| invalid(&admin.join(PASSWORD_FILE), &error.to_string()))?;
    let line = line.into_bytes();
    write_file(&admin.join(PASSWORD_HASH_FILE), &line, PRIVATE)?;
    Ok(line)
}

fn renew(admin: &Path, hosts: &[String]) -> CliResult {
    let certs = admin.join(MEMBER_CERTS);
    let (signed, listed) = (partial_path(&certs), hosts.join("\n") + "\n");
    sign(Some(admin), &signed, hosts)?;
    // Without the list of hosts, the next command signs again, so no mix of old and new files is ever used.
    create_empty_dir(&certs)?;
    copy(&MEMBER_FILES, &signed, &certs)?;
    copy(&CLIENT_FILES, &signed, admin)?;
    copy(&MONITORING_FILES, &signed, admin)?;
    write_file(&certs.join(HOSTS_FILE), listed.as_bytes(), PRIVATE)?;
    fs::remove_dir_all(&signed).map_err(failed("remove", &signed))
}

/// Leaves the members' certificates as they are. A directory of 0.9.0 lacks only this one.
fn renew_monitoring_cert(admin: &Path) -> CliResult {
    let signed = partial_path(&admin.join(MEMBER_CERTS));
    sign(Some(admin), &signed, &[])?;
    // After an interruption, one file is missing, so the next command signs again.
    MONITORING_FILES.iter().try_for_each(|name| remove_file(&admin.join(name)))?;
    copy(&MONITORING_FILES, &signed, admin)?;
    fs::remove_dir_all(&signed).map_err(failed("remove", &signed))
}

/// Fills `target` with the CA of `ca_dir`, or a new one, and with new certificates.
fn sign(ca_dir: Option<&Path>, target: &Path, hosts: &[String]) -> CliResult {
    create_empty_dir(target)?;
    let signed = sign_in_empty_dir(ca_dir, target, hosts);
    if signed.is_err() {
        // The next command would remove what is left, so the first error is the one to report.
        drop(fs::remove_dir_all(target));
    }
    signed
}

fn sign_in_empty_dir(ca_dir: Option<&Path>, target: &Path, hosts: &[String]) -> CliResult {
    if let Some(ca_dir) = ca_dir {
        copy(&CA_FILES, ca_dir, target)?;
    }
    let request = |client: &str| CertRequest {
        folder: target.to_owned(),
        hosts: hosts.to_vec(),
        client: client.to_owned(),
        validity: VALIDITY,
        authority_validity: CA_VALIDITY,
    };
    let generate = |client: &str| {
        generate_certs(&request(client)).map(drop).map_err(|error| {
            let original = ca_dir.unwrap_or(target).to_string_lossy();
            CliError::io(error.to_string().replace(&*target.to_string_lossy(), &original))
        })
    };
    generate(MONITORING_NAME)?;
    for (from, to) in CLIENT_FILES.into_iter().zip(MONITORING_FILES) {
        rename(&target.join(from), &target.join(to))?;
    }
    // This adds only the pair that is now missing.
    generate("client")
}

/// Issues the CA's certificate again if it expires within `period`.
fn renew_ca_before(admin: &Path, period: Duration) -> CliResult {
    let [cert, key] = CA_FILES.map(|name| admin.join(name));
    let left = time_left(&cert);
    if left >= period {
        return Ok(());
    }
    let pair = CertPair { cert, key };
    let text = tls::reissue_ca(&pair, CA_VALIDITY).map_err(|error| CliError::io(error.to_string()))?;
    write_file(&pair.cert, text.as_bytes(), PRIVATE)?;
    let deadline = match left.as_secs() / DAY_SECONDS {
        _ if left.is_zero() => "now, because the old one has expired".to_owned(),
        0 | 1 => "now, because the old one is about to expire".to_owned(),
        days => format!("within {days} days, when the old one expires"),
    };
    eprint_line(&format!(
        "warning: the CA has a new certificate with the same key. Give all clients the new {} {deadline}",
        pair.cert.display()
    ));
    Ok(())
}

/// Whether a certificate and its key exist, and need no renewal yet.
fn is_usable(dir: &Path, pair: &[&str]) -> bool {
    matches!(pair, [cert, key] if time_left(&dir.join(cert)) >= RENEWAL_PERIOD && dir.join(key).exists())
}

/// The time until the first certificate of a file expires. It is zero if the file cannot be read.
fn time_left(certificate: &Path) -> Duration {
    let ends = tls::not_after(certificate).unwrap_or_default();
    let end = ends.first().and_then(|(_, end)| u64::try_from(*end).ok()).unwrap_or_default();
    Duration::from_secs(end).saturating_sub(UNIX_EPOCH.elapsed().unwrap_or_default())
}

fn read(path: &Path) -> Result<Vec<u8>, CliError> {
    fs::read(path).map_err(failed("read", path))
}

fn copy(names: &[&str], source: &Path, target: &Path) -> CliResult {
    names.iter().try_for_each(|name| write_file(&target.join(name), &read(&source.join(name))?, PRIVATE))
}

fn create_empty_dir(path: &Path) -> CliResult {
    if path.exists() {
        fs::remove_dir_all(path).map_err(failed("remove", path))?;
    }
    create_dir(path, PRIVATE_EXECUTABLE)
}

fn rename(from: &Path, to: &Path) -> CliResult {
    fs::rename(from, to).and_then(|()| sync_parent(to)).map_err(failed("create", to))
}
