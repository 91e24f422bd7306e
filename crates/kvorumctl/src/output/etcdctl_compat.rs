//! Output under the names `etcdctl` and `etcdutl`. Scripts that were written for those tools read it, also through a
//! terminal. So it has their log lines, and no colors, progress bars or other layout for people.

use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Map, Value};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::output::eprint_line;

/// Like stdout and stderr, this belongs to the process.
static IS_ACTIVE: AtomicBool = AtomicBool::new(false);

/// Selects the output for the name of the program.
pub(crate) fn set_program_name(name: &str) {
    IS_ACTIVE.store(name != "kvorumctl", Ordering::Relaxed);
}

/// Whether the program was called by the name of one of etcd's tools.
pub(crate) fn is_active() -> bool {
    IS_ACTIVE.load(Ordering::Relaxed)
}

/// Writes a log line of etcdctl, which is JSON.
pub(crate) fn log_etcdctl_json(message: &str, fields: &[(&str, &str)]) {
    if is_active() {
        let now = rfc3339_now();
        eprint_line(
            &json_object(&[&[("level", "info"), ("ts", &now), ("msg", message)], fields].concat())
                .to_string(),
        );
    }
}

/// Writes a log line of etcdutl, which has columns.
pub(crate) fn log_etcdutl_line(message: &str, fields: &[(&str, &str)]) {
    if is_active() {
        eprint_line(&format!("{}\tinfo\tsnapshot\t{message}\t{}", rfc3339_now(), json_object(fields)));
    }
}

fn json_object(fields: &[(&str, &str)]) -> Value {
    fields.iter().map(|(name, value)| ((*name).to_owned(), Value::from(*value))).collect::<Map<_, _>>().into()
}

fn rfc3339_now() -> String {
    OffsetDateTime::now_utc().format(&Rfc3339).unwrap_or_default()
}
