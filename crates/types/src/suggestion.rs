//! Spelling suggestions for the names of members and sites.

use crate::{Cluster, MemberName};

/// In a shorter name, one wrong character leaves too little to recognize.
const TYPO_CHARS_MIN: usize = 3;

/// A hint with the name that was probably meant. There is none if several names are equally close,
/// as `pg1` and `pg2` are to `pg9`, because a guess could direct a command at the wrong member.
pub fn suggestion<T: AsRef<str>>(name: &str, known: impl IntoIterator<Item = T>) -> Option<String> {
    let mut known = Vec::from_iter(known.into_iter().map(|it| it.as_ref().to_owned()));
    known.sort();
    known.dedup();
    let name = folded(name);
    let same = Vec::from_iter(known.iter().filter(|it| folded(it) == name));
    let close = Vec::from_iter(known.iter().filter(|it| is_typo(&name, &folded(it))));
    match (same.as_slice(), close.as_slice()) {
        ([meant], _) | ([], [meant]) => Some(format!("did you mean {meant}?")),
        _ => None,
    }
}

impl Cluster {
    /// The [`suggestion`] for a name that no member has.
    pub fn suggest_member(&self, name: &str) -> Option<String> {
        suggestion(name, self.members.keys().map(MemberName::as_str))
            .filter(|_| !self.members.contains_key(&name.into()))
    }
}

/// Disregards case and punctuation.
fn folded(name: &str) -> Vec<char> {
    let significant = name.chars().filter(|it| it.is_alphanumeric());
    significant.flat_map(char::to_lowercase).collect()
}

/// One character was added, omitted or replaced, or two were swapped.
fn is_typo(mut given: &[char], mut known: &[char]) -> bool {
    let is_recognizable = known.len() >= TYPO_CHARS_MIN;
    while let ([a, given_rest @ ..], [b, known_rest @ ..]) = (given, known)
        && a == b
    {
        (given, known) = (given_rest, known_rest);
    }
    while let ([given_rest @ .., a], [known_rest @ .., b]) = (given, known)
        && a == b
    {
        (given, known) = (given_rest, known_rest);
    }
    is_recognizable
        && match (given, known) {
            ([a, b], [c, d]) => (a, b) == (d, c),
            _ => given.len() <= 1 && known.len() <= 1,
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unambiguous_name_is_suggested() {
        for (name, meant) in [
            ("PG2", Some("pg2")),
            ("pg-2", Some("pg2")),
            ("gp2", Some("pg2")),
            ("pg22", Some("pg2")),
            ("witnes", Some("witness")),
            ("pg9", None),
            ("y", None),
            ("", None),
        ] {
            assert_eq!(
                suggestion(name, ["pg1", "pg2", "pg2", "witness", "x"]),
                meant.map(|it| format!("did you mean {it}?")),
                "{name}"
            );
        }
    }
}
