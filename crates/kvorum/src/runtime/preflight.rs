//! The checks of a start that need no port and no other member, for `config check` and `rehearse`.
//!
//! INVARIANT: nothing is created or changed.

use std::io::ErrorKind;

use telemetry::{LogOutput, Registry};

use crate::config::member::MemberConfig;
use crate::config::tokens::token_provider;
use crate::runtime::launch::{LaunchError, LaunchFailure};
use crate::runtime::tls_configs::TlsConfigs;

/// Fails if a file that the flags name cannot be used.
pub(crate) fn check_files(config: &MemberConfig) -> Result<(), LaunchFailure> {
    let logs = config.base.log.outputs.iter().map(|output| ("log-outputs", output));
    for (flag, output) in logs.chain(config.audit.iter().map(|audit| ("audit-log-path", &audit.output))) {
        if let LogOutput::File(path) = output {
            let checked = if path.is_dir() {
                Err(ErrorKind::IsADirectory.into())
            } else {
                startup::check_writable(path)
            };
            checked.map_err(|error| {
                LaunchFailure::LogFile(flag, format!("cannot open {}: {error}", path.display()))
            })?;
        }
    }
    token_provider(&config.base)?;
    super::root_password::check_file(config)?;
    if !TlsConfigs::are_generated(&config.base) {
        TlsConfigs::read(&config.base, &Registry::new())?;
    }
    Ok(())
}

/// Fails if the data directory cannot be used, or if it is empty and the bootstrap flags contradict each other.
pub(crate) fn check_data_dir(config: &MemberConfig) -> Result<(), LaunchFailure> {
    let check = || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(LaunchError::Thread)?;
        Ok(runtime.block_on(startup::check_locally(&config.startup))?)
    };
    // The caller may be within a runtime of its own.
    std::thread::scope(|scope| scope.spawn(check).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
