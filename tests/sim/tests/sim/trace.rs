//! The trace of a run, which is only recorded if requested.

use crate::network::Micros;

/// A trace; see the module documentation.
#[derive(Default)]
pub(crate) struct Trace {
    lines: Option<Vec<String>>,
}

impl Trace {
    /// Creates a trace that records its lines if `kept` is set.
    pub(crate) fn new(kept: bool) -> Self {
        Self { lines: kept.then(Vec::new) }
    }

    /// Records an event. `text` is only called if the trace is recorded.
    pub(crate) fn log(&mut self, now: Micros, text: impl FnOnce() -> String) {
        if let Some(lines) = &mut self.lines {
            lines.push(format!("{:>9.3} ms  {}", now as f64 / 1000.0, text()));
        }
    }

    /// The recorded lines.
    pub(crate) fn lines(&self) -> &[String] {
        self.lines.as_deref().unwrap_or_default()
    }
}
