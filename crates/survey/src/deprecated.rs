//! Names of earlier releases.

use std::path::Path;

use crate::{CancelFlag, Component, Remedy, VerifyError, VerifyReport};

#[deprecated(note = "use `DatabaseReport`")]
pub type DatabaseSeen = crate::DatabaseReport;
#[deprecated(note = "use `VerifyError`")]
pub use crate::VerifyError as SurveyError;
#[deprecated(note = "use `CancelFlag`")]
pub type Stop = CancelFlag;
#[deprecated(note = "use `verify`")]
pub fn survey(path: &Path, stop: &CancelFlag) -> Result<VerifyReport, VerifyError> {
    crate::verify(path, stop)
}
#[deprecated(note = "use `verify_with_wal`")]
pub fn survey_with_log(
    path: &Path,
    log: Option<&Path>,
    stop: &CancelFlag,
) -> Result<VerifyReport, VerifyError> {
    crate::verify_with_wal(path, log, stop)
}
#[deprecated(note = "use `verify_before_start`")]
pub fn before_start(path: &Path, log: Option<&Path>) -> Result<VerifyReport, VerifyError> {
    crate::verify_before_start(path, log)
}
#[deprecated(note = "use `WalReport`")]
pub type LogSeen = crate::WalReport;
#[deprecated(note = "use `VerifyReport`")]
pub type Survey = VerifyReport;
#[deprecated(note = "use `Component`")]
pub use crate::Component as Part;
#[deprecated(note = "use `Remedy`")]
pub type WayOut = Remedy;

#[doc(hidden)]
impl Component {
    #[deprecated(note = "use `name`")]
    pub fn word(self) -> &'static str {
        self.name()
    }
}

#[doc(hidden)]
impl VerifyReport {
    #[deprecated(note = "use `is_intact`")]
    pub fn is_whole(&self) -> bool {
        self.is_intact()
    }

    #[deprecated(note = "use `remedies`")]
    pub fn ways_out(&self) -> Vec<Remedy> {
        self.remedies()
    }
}
