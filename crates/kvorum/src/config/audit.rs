//! The settings of the audit log.

use std::path::{Path, absolute};

use audit::AuditSettings;
use flags::settings::Settings;
use telemetry::{LogOutput, LogSettings, Rotation};

/// Why the flags of the audit log cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AuditConfigError {
    #[error("--audit-log-read-prefixes needs --audit-log-path")]
    NoPath,
    #[error("--audit-log-path must not be a file of --log-outputs")]
    SharedFile,
    #[error("--audit-log-rotation-config-json: {0}")]
    Rotation(String),
}

pub(crate) fn read_settings(
    settings: &Settings,
    log: &LogSettings,
) -> Result<Option<AuditSettings>, AuditConfigError> {
    let prefixes = settings
        .value("audit-log-read-prefixes")
        .split(',')
        .map(str::trim)
        .filter(|prefix| !prefix.is_empty());
    // `*` alone is the empty prefix.
    let prefixes: Vec<String> =
        prefixes.map(|prefix| prefix.strip_suffix('*').unwrap_or(prefix).to_owned()).collect();
    let output = match settings.value("audit-log-path") {
        "" if prefixes.is_empty() => return Ok(None),
        "" => return Err(AuditConfigError::NoPath),
        "-" | "stdout" | "/dev/stdout" => LogOutput::Stdout,
        "stderr" | "/dev/stderr" => LogOutput::Stderr,
        "systemd/journal" => LogOutput::Journal,
        path => {
            let is_same = |other: &Path| absolute(other).ok() == absolute(path).ok();
            if log.outputs.iter().any(|output| matches!(output, LogOutput::File(other) if is_same(other))) {
                return Err(AuditConfigError::SharedFile);
            }
            LogOutput::File(path.into())
        }
    };
    let rotation = Some(settings.value("audit-log-rotation-config-json")).filter(|json| *json != "off");
    let mut audit = AuditSettings::new(output);
    audit.rotation = rotation.map(Rotation::parse).transpose().map_err(AuditConfigError::Rotation)?;
    audit.read_prefixes = prefixes;
    Ok(Some(audit))
}
