//! Removes rejected values from PostgreSQL's messages. A value may be a secret in the wrong place,
//! and pgherd serves its errors without authentication.

/// Keeps the names of parameters, their valid ranges and the hints.
pub fn without_values(messages: &str) -> String {
    let mut follows_value = false;
    let redact = |line: &str| {
        if follows_value && (line.starts_with('\t') || line.contains("DETAIL:  ")) {
            return None;
        }
        let redacted = without_value(line);
        follows_value = redacted.is_some();
        Some(redacted.unwrap_or_else(|| line.to_owned()))
    };
    Vec::from_iter(messages.lines().filter_map(redact)).join("\n")
}

fn without_value(line: &str) -> Option<String> {
    if let Some((place, _)) = line.split_once(", near token \"") {
        return Some(place.to_owned());
    }
    let (start, rest) = line.split_once("value for parameter \"")?;
    let (name, _) = rest.split_once('"')?;
    Some(format!("{start}value for parameter \"{name}\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_values_are_removed() {
        let messages = "LOG:  invalid value for parameter \"DateStyle\": \"s3\"\n\
            \tcret\"\n\
            DETAIL:  Unrecognized key word: \"s3cret\".\n\
            HINT:  Valid units\n\
            LOG:  syntax error in file \"a\" line 1, near token \"s3cret\"\n\
            FATAL:  could not bind\n\
            DETAIL:  port 5432";
        let expected = "LOG:  invalid value for parameter \"DateStyle\"\n\
            HINT:  Valid units\n\
            LOG:  syntax error in file \"a\" line 1\n\
            FATAL:  could not bind\n\
            DETAIL:  port 5432";
        assert_eq!(without_values(messages), expected);
    }
}
