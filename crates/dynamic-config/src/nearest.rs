//! Spelling suggestions for unknown keys.

/// Keys of at least this length tolerate two edits instead of one.
const LONG: usize = 7;

/// Returns the name in `names` that `key` is probably a misspelling of.
pub fn nearest<'n>(key: &str, names: impl IntoIterator<Item = &'n str>) -> Option<&'n str> {
    let plain = |name: &str| name.to_lowercase().replace('-', "_");
    let edits_max = if key.chars().count() < LONG { 1 } else { 2 };
    let distance = |name: &str| strsim::damerau_levenshtein(&plain(key), &plain(name));
    let alike = names
        .into_iter()
        .map(|name| (distance(name), name))
        .filter(|(edits, _)| *edits <= edits_max);
    alike.min().map(|(_, name)| name)
}

/// The warning for an unknown key.
pub fn unknown_key<'n>(key: &str, known: impl IntoIterator<Item = &'n str>) -> String {
    match nearest(key, known) {
        Some(meant) => format!("unknown key, ignored; did you mean {meant}?"),
        None => "unknown key, ignored".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typos_are_recognized_and_unrelated_words_are_not() {
        let known = ["data_dir", "ttl", "log", "connect_address", "listen"];
        let cases = [
            ("datadir", Some("data_dir")),
            ("data-dir", Some("data_dir")),
            ("ttll", Some("ttl")),
            ("lgo", Some("log")),
            ("connect_adress", Some("connect_address")),
            ("Listen", Some("listen")),
            ("bin_dir", None),
            ("port", None),
        ];
        for (key, meant) in cases {
            assert_eq!(nearest(key, known), meant, "{key}");
        }
    }
}
