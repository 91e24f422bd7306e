//! Prints results to standard output.

#![expect(clippy::print_stdout, reason = "this program prints its results to standard output")]

/// Prints one line of a result.
pub(crate) fn print_line(text: &str) {
    println!("{text}");
}
