//! Users' names in the commands that messages recommend.

/// The text as one argument of a shell command.
pub fn shell_word(text: impl ToString) -> String {
    let text = text.to_string();
    // Only a NUL character cannot be quoted, and no name has one.
    shlex::try_quote(&text).unwrap_or_default().into_owned()
}
