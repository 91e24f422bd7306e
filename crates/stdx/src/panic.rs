//! Turns a caught panic into an error message.

use std::any::Any;

/// The message of a panic, as caught by [`std::panic::catch_unwind`] or returned by a thread.
pub fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message").to_owned()
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use super::*;

    #[test]
    fn panic_text_reads_str_and_string_payloads() {
        let constant = catch_unwind(|| panic!("a constant")).expect_err("it panics");
        assert_eq!(panic_text(&*constant), "a constant");
        let number = std::hint::black_box(7);
        let formatted = catch_unwind(|| panic!("number {number}")).expect_err("it panics");
        assert_eq!(panic_text(&*formatted), "number 7");
        let value = catch_unwind(|| std::panic::panic_any(7)).expect_err("it panics");
        assert_eq!(panic_text(&*value), "no message");
    }
}
