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

/// An error about `pg_hba.conf` or `pg_ident.conf`, up to the token that it quotes.
pub(crate) fn without_token(error: &str) -> &str {
    const BEFORE_TOKEN: [&str; 6] = [
        "name=value",
        "option name",
        "LDAP",
        "RADIUS",
        "passwd=",
        "secrets=",
    ];
    let ends = (BEFORE_TOKEN.iter()).filter_map(|word| Some(error.find(word)? + word.len()));
    error[..ends.chain(error.find('"')).min().unwrap_or(error.len())].trim_end()
}

fn without_value(line: &str) -> Option<String> {
    // A server that does not start because of `pg_hba.conf` logs these.
    const ABOUT_RULES: [&str; 7] = [
        "invalid connection type",
        "invalid IP ",
        "invalid CIDR mask",
        "invalid authentication method",
        "authentication option",
        "LDAP",
        "RADIUS",
    ];
    if ABOUT_RULES.iter().any(|it| line.contains(it)) {
        return Some(without_token(line).to_owned());
    }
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
    fn no_token_of_an_access_rule_is_quoted() {
        for error in [
            "invalid authentication method \"s3cret\"",
            "invalid connection type \"s3cret\"",
            "invalid IP mask \"s3cret\": Name or service not known",
            "authentication option not in name=value format: s3cret",
        ] {
            for shown in [without_token(error), &without_values(error)] {
                assert!(error.starts_with(shown) && shown.len() > 12, "{shown}");
                assert!(!shown.contains("s3cret"), "{shown}");
            }
        }
    }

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
