//! No command in a Markdown file has a comment, because an interactive zsh passes a pasted `# text` on as arguments.

use pulldown_cmark::{CodeBlockKind, Event, Parser, Tag, TagEnd};

use crate::source_tree::{LintFinding, SourceFile};

/// The languages of the blocks with commands. In a `console` block, a command follows `$ `, and the rest is output.
const SHELL_LANGUAGES: [&str; 6] = ["", "sh", "bash", "zsh", "shell", "console"];

pub(crate) fn find_shell_comments(documents: &[SourceFile]) -> Vec<LintFinding> {
    let advice = "zsh does not accept a comment in a pasted command: explain the command in the text";
    let mut findings = Vec::new();
    for SourceFile { path, text } in documents {
        let mut block = None;
        for (event, range) in Parser::new(text).into_offset_iter() {
            match (event, &mut block) {
                (Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(language))), _) => {
                    block = SHELL_LANGUAGES.contains(&&*language).then_some((language, String::new()));
                }
                (Event::Text(code), Some((_, content))) => content.push_str(&code),
                (Event::End(TagEnd::CodeBlock), Some((language, content))) => {
                    let first_line = text[..range.start].matches('\n').count() + 2;
                    let mut lexer = ShellLexer::default();
                    for (number, line) in (first_line..).zip(content.lines()) {
                        let is_command =
                            &**language != "console" || line.starts_with("$ ") || lexer.is_continued;
                        if is_command && lexer.scan_for_comment(line) {
                            findings.push(LintFinding::new(path, number, advice));
                        }
                    }
                    block = None;
                }
                _ => {}
            }
        }
    }
    findings
}

/// What a line of a command leaves open for the next one.
#[derive(Default)]
struct ShellLexer {
    quote: Option<char>,
    is_continued: bool,
}

impl ShellLexer {
    /// Reads the next line, and returns whether a word in it starts with an unquoted `#`.
    fn scan_for_comment(&mut self, line: &str) -> bool {
        let (mut letters, mut is_word_start) = (line.chars(), true);
        self.is_continued = false;
        while let Some(letter) = letters.next() {
            match (self.quote, letter) {
                (None, '#') if is_word_start => return true,
                (None, '\'' | '"') => self.quote = Some(letter),
                (None | Some('"'), '\\') => self.is_continued = letters.next().is_none(),
                (Some(quote), _) if quote == letter => self.quote = None,
                _ => {}
            }
            is_word_start = letter.is_whitespace() || ";&|(".contains(letter);
        }
        self.is_continued |= self.quote.is_some();
        false
    }
}

#[test]
fn only_comments_in_commands_are_found() {
    let text = r#"# Heading
1. Run:
   ```sh
   # it's a comment
   echo "it's" # comment
   echo ' # a' "\" # b" \# $# ${c#d} 'e
   # f'
   ```
```console
$ curl \
  URL # comment
# output
```
```yaml
a: b # not a command
```
"#;
    let findings = find_shell_comments(&[SourceFile { path: "a.md".to_owned(), text: text.to_owned() }]);
    assert_eq!(findings.iter().map(|finding| finding.line).collect::<Vec<_>>(), [4, 5, 11]);
}
