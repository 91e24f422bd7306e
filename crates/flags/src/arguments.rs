//! The syntax of command lines, which is that of Go's `flag` package: one dash or two, and a value after `=` or in the
//! next word. Each command gives the names their meaning, and words its own errors, because etcd's differ by command.

/// A flag with its value, or another word.
pub struct Argument<'a> {
    /// Its one or two words, as they were written.
    pub words: &'a [String],
    /// The name without its dashes, if it is a flag. `-` and `--` are not flags.
    pub name: Option<&'a str>,
    /// What follows `=`, or the next word.
    pub value: Option<&'a str>,
}

/// Splits a command line. A flag without `=` gets the next word, whatever that is, if it `takes_value`.
pub fn split_arguments(
    mut rest: &[String],
    takes_value: impl Fn(&str) -> bool,
) -> impl Iterator<Item = Argument<'_>> {
    std::iter::from_fn(move || {
        let word = rest.first()?;
        let body = word.strip_prefix("--").or_else(|| word.strip_prefix('-')).filter(|body| !body.is_empty());
        let (name, attached) = body.and_then(|body| body.split_once('=')).unzip();
        let next = rest.get(1).filter(|_| attached.is_none() && body.is_some_and(&takes_value));
        let words = rest.split_off(..=usize::from(next.is_some()))?;
        Some(Argument { words, name: name.or(body), value: attached.or(next.map(String::as_str)) })
    })
}
