//! Progress bars for long operations. They are only drawn if stderr is a terminal and the name is `kvorumctl`, and
//! removed at the end.

use std::fmt::Write;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressState, ProgressStyle};

use crate::output::etcdctl_compat;

/// The interval for redrawing, also without progress, so that a stall is visible.
pub(crate) const DRAW_INTERVAL: Duration = Duration::from_millis(100);

const BYTES_TEMPLATE: &str = "{bar:40} {bytes}/{total_bytes}, {bytes_per_sec}, {eta} left";
const WRITES_TEMPLATE: &str = "{bar:40} {pos}/{len} writes, {rate}, {eta} left";

/// The rate as a whole number.
fn format_rate(state: &ProgressState, text: &mut dyn Write) {
    // Ignore formatting errors.
    let _undrawn = write!(text, "{:.0}/s", state.per_sec());
}

fn with_template(bar: ProgressBar, template: &str) -> ProgressBar {
    if etcdctl_compat::is_active() {
        bar.set_draw_target(ProgressDrawTarget::hidden());
    }
    let style = ProgressStyle::with_template(template)
        .expect("the template is well-formed")
        .with_key("rate", format_rate);
    bar.with_style(style).with_finish(ProgressFinish::AndClear)
}

/// A counter without a known total.
pub(crate) fn counting_spinner(what: &'static str) -> ProgressBar {
    with_template(ProgressBar::no_length(), &format!("{{spinner}} {{pos}} {what} {{rate}} {{elapsed}}"))
}

/// A bar for bytes.
pub(crate) fn bytes_bar(total: u64) -> ProgressBar {
    with_template(ProgressBar::new(total), BYTES_TEMPLATE)
}

/// A bar for writes.
pub(crate) fn writes_bar(total: u64) -> ProgressBar {
    with_template(ProgressBar::new(total), WRITES_TEMPLATE)
}

/// A spinner with a message.
pub(crate) fn spinner(words: &'static str) -> ProgressBar {
    let bar = with_template(ProgressBar::no_length(), "{spinner} {msg} ({elapsed})").with_message(words);
    bar.enable_steady_tick(DRAW_INTERVAL);
    bar
}
