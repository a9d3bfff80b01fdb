//! `backup`, and `bootstrap.from_backup`, which describes a repository in the same way.

use super::error::SettingsError;
use super::paths;
use super::section::Section;
use pgherd_postgres::{BackupSource, Location, RepositoryOptions};
use pgherd_types::{RecoveryEnd, RestoreTarget, Timeline, err};
use std::collections::BTreeMap;

/// The options of pgBackRest that pgherd derives from its own configuration.
const OWN_OPTIONS: [&str; 5] = [
    "config",
    "stanza",
    "repo1-path",
    "repo1-type",
    "repo1-s3-bucket",
];

pub fn read(section: Section, scope: &str) -> Result<Option<RepositoryOptions>, SettingsError> {
    let found = section
        .exists()
        .then(|| repository(&section, scope))
        .transpose()?;
    section.finish();
    Ok(found)
}

pub fn read_source(section: Section, scope: &str) -> Result<Option<BackupSource>, SettingsError> {
    if !section.exists() {
        return Ok(None);
    }
    let source = BackupSource {
        repository: repository(&section, scope)?,
        target: target(&section)?,
    };
    section.finish_strictly()?;
    Ok(Some(source))
}

fn repository(section: &Section, scope: &str) -> Result<RepositoryOptions, SettingsError> {
    let options = options(section)?;
    let location = match (section.text("repository")?, paths::read(section, "config")?) {
        (Some(text), None) => {
            Location::parse(&text).map_err(|cause| section.error("repository", cause))?
        }
        (None, Some(_)) if !options.is_empty() => {
            return Err(section.error(
                "options",
                err!(
                    "cannot be combined with config",
                    hint = "set them in that file"
                ),
            ));
        }
        (None, Some(file)) => Location::ConfigFile(file),
        (None, None) => return Err(section.missing("repository")),
        (Some(_), Some(_)) => {
            return Err(section.error("config", "cannot be combined with repository"));
        }
    };
    let stanza = section.text("stanza")?.unwrap_or_else(|| scope.to_owned());
    let is_plain = |c: char| c.is_ascii_alphanumeric() || ".-_".contains(c);
    if !stanza.chars().all(is_plain) || !stanza.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        return Err(section.error("stanza", "must consist of letters, digits, dots, hyphens and underscores; the default is the scope"));
    }
    Ok(RepositoryOptions {
        location,
        stanza,
        options,
        passphrase_variable: None,
    })
}

/// An error never quotes a value, because it may be a secret.
fn options(section: &Section) -> Result<BTreeMap<String, String>, SettingsError> {
    let (all, mut options) = (section.section("options")?, BTreeMap::new());
    for (name, value) in all.entries() {
        let text = match value.as_bool() {
            Some(flag) => if flag { "y" } else { "n" }.to_owned(),
            None => all.scalar(name, value)?,
        };
        let is_name = name
            .chars()
            .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
        if !is_name || text.contains(char::is_control) {
            return Err(all.error(
                name,
                "must be the name of a pgBackRest option, with a value on one line",
            ));
        }
        if OWN_OPTIONS.contains(&name.as_str()) || name.starts_with("pg1-") {
            return Err(all.error(
                name,
                err!("is set by pgherd", hint = "remove it, or use config"),
            ));
        }
        options.insert(name.clone(), text);
    }
    Ok(options)
}

fn target(section: &Section) -> Result<RestoreTarget, SettingsError> {
    let time = section.text("to_time")?.map(|text| {
        let time = text
            .parse::<jiff::Timestamp>()
            .map(|it| RecoveryEnd::Time(it.as_microsecond()));
        time.map_err(|_| {
            section.error(
                "to_time",
                "must be a timestamp with an offset, such as 2030-01-01T12:00:00Z",
            )
        })
    });
    let lsn = section.text("to_lsn")?.map(|text| {
        text.parse()
            .map(RecoveryEnd::Lsn)
            .map_err(|_| section.error("to_lsn", "must be a WAL position, such as 0/3000148"))
    });
    let ends = [
        time.transpose()?,
        section.text("to_name")?.map(RecoveryEnd::Name),
        lsn.transpose()?,
    ];
    let mut ends = ends.into_iter().flatten();
    let (end, None) = (ends.next(), ends.next()) else {
        return Err(section.error(
            "to_time",
            "only one of to_time, to_name and to_lsn can be set",
        ));
    };
    let timeline = section.integer("timeline")?.map(|number| {
        let timeline = u32::try_from(number).ok().filter(|it| *it > 0);
        timeline
            .map(Timeline)
            .ok_or_else(|| section.error("timeline", "must be a positive number"))
    });
    Ok(RestoreTarget {
        end: end.unwrap_or_default(),
        timeline: timeline.transpose()?,
    })
}

#[cfg(test)]
mod tests {
    use crate::{Source, environment};
    use pgherd_types::Error;

    fn error(text: &str) -> Option<Error> {
        let base =
            "scope: demo\nname: a\nrestapi: {listen: '127.0.0.1:8008'}\netcd3: {host: 'h:1'}\n";
        let data = "postgresql: {listen: '127.0.0.1:5432', data_dir: /data, authentication: {replication: {username: r}}";
        let variables = vec![(
            environment::CONFIGURATION.to_owned(),
            format!("{base}{data}{text}"),
        )];
        Source {
            path: None,
            variables,
        }
        .load()
        .err()
        .map(Error::from)
    }

    #[test]
    fn a_contradictory_section_is_an_error() {
        assert_eq!(
            error("}\nbackup: {repository: /mnt/backup, options: {process-max: 4}}"),
            None
        );
        for (text, expected) in [
            (
                ", parameters: {archive_command: cp}}\nbackup: {repository: /b}",
                "archive_command",
            ),
            (
                "}\nbackup: {repository: /b}\nbootstrap: {from_backup: {repository: /b/}}",
                "its source",
            ),
            (
                "}\nbackup: {repository: /data/b}",
                "inside the data directory",
            ),
            (
                "}\nbackup: {repository: /b, config: /c}",
                "cannot be combined",
            ),
            (
                "}\nbackup: {repository: /b, options: {repo1-path: /c}}",
                "set by pgherd",
            ),
            ("}\nbackup: {repository: /b, stanza: a/b}", "must consist"),
            (
                "}\nbootstrap: {from_backup: {repository: /b, to_time: '2030-01-01 12:00'}}",
                "offset",
            ),
        ] {
            assert!(
                error(text).unwrap().to_string().contains(expected),
                "{text}: {:?}",
                error(text)
            );
        }
    }
}
