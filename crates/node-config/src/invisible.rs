//! Finds characters that look like a space or like nothing, but are ordinary text to YAML. They
//! arrive when a configuration is copied from a web page or a chat, and cause errors that seem to
//! be about something else.

use crate::error::SettingsError;
use pgherd_types::err;

/// An invisible character outside quotes and comments.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Invisible {
    line: usize,
    column: usize,
    character: char,
    /// It is between two letters or digits, where it cannot change the structure of the document.
    pub within_text: bool,
}

impl Invisible {
    pub fn message(&self, origin: &str) -> SettingsError {
        let (name, remedy) = match self.character {
            '\u{a0}' | '\u{2007}' | '\u{202f}' => ("a non-breaking space", REPLACE),
            other if other.is_whitespace() => ("a Unicode space", REPLACE),
            _ => ("a zero-width character", "delete it"),
        };
        let message = err!(
            "column {} has {name} (U+{:04X}), which YAML does not treat as whitespace",
            self.column,
            u32::from(self.character),
            hint = "{remedy}, or quote the value that contains it"
        );
        SettingsError::at(format!("{origin}:{}", self.line), message)
    }
}

const REPLACE: &str = "replace it with an ordinary space";

pub fn is_invisible(c: char) -> bool {
    (c.is_whitespace() && !c.is_ascii())
        || matches!(
            c,
            '\u{ad}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2060}' | '\u{feff}'
        )
}

/// The first invisible character of each line.
pub fn find(text: &str) -> impl Iterator<Item = Invisible> {
    text.lines()
        .zip(1..)
        .filter_map(|(text, line)| first_in(text, line))
}

fn first_in(text: &str, line: usize) -> Option<Invisible> {
    let mut characters = text.chars().zip(1..).peekable();
    let (mut quote, mut previous) = (None, ' ');
    while let Some((character, column)) = characters.next() {
        let next = characters.peek().map(|(next, _)| *next);
        match (quote, character) {
            (Some('"'), '\\') => _ = characters.next(),
            (Some('\''), '\'') if next == Some('\'') => _ = characters.next(),
            (Some(open), _) if open == character => quote = None,
            (None, '\'' | '"') if " \t[{,:".contains(previous) => quote = Some(character),
            (None, '#') if previous.is_ascii_whitespace() => return None,
            (None, _) if is_invisible(character) => {
                return Some(Invisible {
                    line,
                    column,
                    character,
                    within_text: previous.is_alphanumeric()
                        && next.is_some_and(char::is_alphanumeric),
                });
            }
            _ => {}
        }
        previous = character;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn characters_are_found_outside_quotes_and_comments() {
        for (text, expected) in [
            ("a:\n~~b: 1", Some((2, 1, false))),
            ("a:~1", Some((1, 3, false))),
            ("a:~'x'", Some((1, 3, false))),
            ("-~x", Some((1, 2, false))),
            ("a: 'x'~# comment", Some((1, 7, false))),
            ("a: it's~1", Some((1, 8, true))),
            ("a: 1\u{200b}", Some((1, 5, false))),
            ("a: 1 # x~y", None),
            ("a: 'x''~y'", None),
            (r#"{"a":"x\"~y"}"#, None),
        ] {
            let found = find(&text.replace('~', "\u{a0}")).next();
            let found = found.map(|it| (it.line, it.column, it.within_text));
            assert_eq!(found, expected, "{text}");
        }
    }
}
