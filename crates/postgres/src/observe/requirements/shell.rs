//! Finds the programs that a shell command certainly needs.

/// Builtins that leave the meaning of the following commands unchanged.
const NEUTRAL: &str = ": [ echo false printf test true";
/// Keywords, and builtins after which the rest cannot be judged.
const OPAQUE: &str = "! . [[ alias builtin case cd command declare eval exec exit export for \
    function hash if kill let local pushd pwd read readonly return set shift shopt source time trap \
    type ulimit umask unset until wait while";

/// Reads only up to the first quote, expansion, compound command or alternative.
pub fn programs(command: &str) -> Vec<&str> {
    let special = command.find(|c| "'\"$`(){}\\#\n".contains(c));
    let ends = [special, command.find("||"), command.find(">|")];
    let plain = &command[..ends.into_iter().flatten().min().unwrap_or(command.len())];
    // The last word may continue beyond the cut.
    let plain = match special == Some(plain.len()) {
        true => plain.trim_end_matches(|c: char| !c.is_whitespace()),
        false => plain,
    };
    let (mut programs, mut earlier_words) = (Vec::new(), Vec::new());
    for simple in plain.split("&&").flat_map(|it| it.split(['|', ';'])) {
        let mut words = simple.split_whitespace();
        let Some(first) = words.find(|it| !it.contains('=') || it.starts_with("PATH=")) else {
            continue;
        };
        let is_in = |list: &str| list.split(' ').any(|it| it == first);
        if is_in(OPAQUE) || first.starts_with("PATH=") {
            break;
        }
        let is_literal = |c: char| c.is_alphanumeric() || "/._-+@".contains(c);
        let is_relative = first.contains('/') && !first.starts_with('/');
        // In `test -x PROGRAM && PROGRAM`, the program is optional.
        let is_optional = earlier_words.contains(&first);
        if first.chars().all(is_literal) && !is_in(NEUTRAL) && !is_relative && !is_optional {
            programs.push(first);
        }
        earlier_words.extend(words);
    }
    programs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_programs_that_certainly_run_are_found() {
        for (command, expected) in [
            ("pgbackrest --stanza=a archive-push %p", "pgbackrest"),
            (
                "test ! -f /a/%f && gzip <%p 2>&1| /bin/b; c",
                "gzip /bin/b c",
            ),
            ("KEY=secret wal-g wal-fetch \"%f\" | b", "wal-g"),
            ("a %p||b", "a"),
            ("a >| file", "a"),
            ("grep '|' file", "grep"),
            ("test -x /a && /a %p", ""),
            ("cd /opt && a", ""),
            (". /etc/profile; a", ""),
            ("PATH=/opt a", ""),
            ("if a; then b; fi", ""),
            ("/opt/$VERSION/a", ""),
            ("KEY=\"two words\" a", ""),
            ("~/bin/a; ./b; %p; exit 0", ""),
            (":", ""),
        ] {
            assert_eq!(programs(command).join(" "), expected, "{command}");
        }
    }
}
