//! Reads the files that a systemd unit names in `EnvironmentFile=`.

/// The variables in `text`, in their order. systemd's rules are neither a shell's nor dotenv's: a value may have spaces, `#` and `$`.
pub fn parse_environment_file(text: &str) -> Vec<(String, String)> {
    let (mut rest, mut variables) = (text.trim_start(), Vec::new());
    while let Some(line) = rest.split(['\n', '\r']).next().filter(|line| !line.is_empty()) {
        if let Some((name, _)) = line.split_once('=').filter(|_| !line.starts_with(['#', ';'])) {
            let mut characters = rest[name.len() + 1..].chars();
            variables.push((name.trim_end().to_owned(), read_value(&mut characters)));
            rest = characters.as_str().trim_start();
        } else {
            rest = rest[line.len()..].trim_start();
        }
    }
    variables
}

fn read_value(characters: &mut std::str::Chars<'_>) -> String {
    // Quotes count only before the first unquoted character. `kept` is the length without unquoted spaces at the end.
    let (mut value, mut quote, mut is_bare, mut kept) = (String::new(), None, false, 0);
    while let Some(character) = characters.next() {
        match (quote, character) {
            (Some(open), _) if open == character => quote = None,
            (None, '\n' | '\r') => break,
            (None, '"' | '\'') if !is_bare => quote = Some(character),
            (None, ' ' | '\t') => {
                value.extend(is_bare.then_some(character));
                continue;
            }
            (None | Some('"'), '\\') => {
                is_bare |= quote.is_none();
                match characters.next() {
                    None | Some('\n' | '\r') => {}
                    Some(next) if quote.is_none() || "\"\\`$".contains(next) => value.push(next),
                    Some(next) => value.extend(['\\', next]),
                }
            }
            _ => {
                is_bare |= quote.is_none();
                value.push(character);
            }
        }
        kept = value.len();
    }
    value.truncate(kept);
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environment_files_are_read_as_systemd_reads_them() {
        for (text, value) in [
            ("A=b", "b"),
            ("\r\n#A=x\r\n; A=y\r\njunk\r\n  A = b c \r\n", "b c"),
            ("A=\"b \\\"c\\\" \\d\" \n", "b \"c\" \\d"),
            ("A='b\\\n$c'", "b\\\n$c"),
            ("A=b,\\\nc # d", "b,c # d"),
            ("A=it's", "it's"),
            ("A=\n", ""),
        ] {
            assert_eq!(parse_environment_file(text), [("A".to_owned(), value.to_owned())], "{text:?}");
        }
    }
}
