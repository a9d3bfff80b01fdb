//! Formats a record as a line of text or as a JSON document.
//!
//! Text formats use the syntax of Python's `logging`, such as `%(asctime)s %(levelname)-8s
//! %(message)s`, because existing configurations use it in `log.format`.

use super::field::{Field, check_date_format};
use jiff::ZonedDateTime;
use log::Record;
use pgherd_types::{Result, bail};
use serde_json::{Map, Value};
use std::fmt::Write;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LineFormat {
    layout: Layout,
    /// For `strftime`. With `None`, the time has milliseconds.
    date_format: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Layout {
    Plain(Vec<Part>),
    Json {
        /// Each field with its key in the document.
        fields: Vec<(String, Field)>,
        /// Keys and values that are in every document.
        constants: Map<String, Value>,
    },
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Part {
    Text(String),
    Field {
        name: String,
        field: Field,
        width: usize,
        left_aligned: bool,
    },
}

impl Default for LineFormat {
    fn default() -> Self {
        Self::parse("%(asctime)s %(levelname)s: %(message)s").expect("the default format is valid")
    }
}

impl LineFormat {
    /// The error identifies the invalid part of the format.
    pub fn parse(format: &str) -> Result<Self> {
        let mut parts = Vec::new();
        let mut rest = format;
        while let Some((text, after)) = rest.split_once('%') {
            parts.push(Part::Text(text.to_owned()));
            rest = match after.strip_prefix('%') {
                Some(after) => {
                    parts.push(Part::Text("%".to_owned()));
                    after
                }
                None => {
                    let (part, after) = field(after)?;
                    parts.push(part);
                    after
                }
            };
        }
        parts.push(Part::Text(rest.to_owned()));
        Ok(Self {
            layout: Layout::Plain(parts),
            date_format: None,
        })
    }

    /// A JSON format with these fields, each under a user-defined key.
    pub fn json(fields: Vec<(String, Field)>) -> Self {
        Self {
            layout: Layout::Json {
                fields,
                constants: Map::new(),
            },
            date_format: None,
        }
    }

    /// Turns a text format into JSON documents with the same fields.
    pub fn into_json(self) -> Self {
        let name_and_field = |part| match part {
            Part::Field { name, field, .. } => Some((name, field)),
            Part::Text(_) => None,
        };
        match self.layout {
            Layout::Plain(parts) => Self {
                date_format: self.date_format,
                ..Self::json(parts.into_iter().filter_map(name_and_field).collect())
            },
            Layout::Json { .. } => self,
        }
    }

    /// Adds keys and values to every JSON document.
    pub fn with_constants(mut self, values: Map<String, Value>) -> Self {
        if let Layout::Json { constants, .. } = &mut self.layout {
            *constants = values;
        }
        self
    }

    /// Sets the `strftime` format of timestamps.
    pub fn with_date_format(self, format: &str) -> Result<Self> {
        check_date_format(format)?;
        Ok(Self {
            date_format: Some(format.to_owned()),
            ..self
        })
    }

    /// Always returns one line. Line breaks inside a message, such as an error of PostgreSQL,
    /// become `\n`, and other control characters are escaped too.
    pub fn line(&self, now: &ZonedDateTime, record: &Record) -> String {
        let value = |field: Field| field.value(record, now, self.date_format.as_deref());
        match &self.layout {
            Layout::Plain(parts) => one_line(&plain(parts, value)) + "\n",
            Layout::Json { fields, constants } => {
                let fields = fields
                    .iter()
                    .map(|(name, field)| (name.clone(), Value::from(value(*field))));
                let document: Map<_, _> = fields.chain(constants.clone()).collect();
                Value::Object(document).to_string() + "\n"
            }
        }
    }
}

fn plain(parts: &[Part], value: impl Fn(Field) -> String) -> String {
    let mut line = String::new();
    for part in parts {
        match part {
            Part::Text(text) => line.push_str(text),
            Part::Field {
                field,
                width,
                left_aligned,
                ..
            } => {
                let value = value(*field);
                let written = if *left_aligned {
                    write!(line, "{value:<width$}")
                } else {
                    write!(line, "{value:>width$}")
                };
                debug_assert!(written.is_ok(), "writing to a String cannot fail");
            }
        }
    }
    line
}

/// Reads a field such as `(levelname)-8s`, without its percent sign. Also returns the text after
/// it.
fn field(text: &str) -> Result<(Part, &str)> {
    let name_and_rest = text.strip_prefix('(').and_then(|rest| rest.split_once(')'));
    let (name, rest) = name_and_rest
        .ok_or("a percent sign must begin a field such as %(message)s, or be written twice")?;
    let field = Field::named(name)?;
    let (left_aligned, rest) = match rest.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, rest),
    };
    let digits = rest.len() - rest.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    let width = rest[..digits].parse().unwrap_or(0).min(WIDTH_MAX);
    match rest[digits..].strip_prefix(['s', 'd']) {
        Some(rest) => Ok((
            Part::Field {
                name: name.to_owned(),
                field,
                width,
                left_aligned,
            },
            rest,
        )),
        None => bail!("%({name}) must end with an s, as in %({name})s"),
    }
}

/// A larger width is probably a typing error.
const WIDTH_MAX: usize = 200;

fn one_line(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for c in text.chars() {
        match c.is_control() && c != '\t' {
            true => line.extend(c.escape_default()),
            false => line.push(c),
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn shown(format: &LineFormat, message: &str) -> String {
        let now: ZonedDateTime = "2026-11-21T22:00:00.0075[UTC]".parse().unwrap();
        let mut record = Record::builder();
        let record = record
            .target("pgherd_actors::x")
            .module_path(Some("pgherd_actors::x"))
            .line(Some(7));
        format.line(&now, &record.args(format_args!("{message}")).build())
    }

    #[test]
    fn lines_have_time_level_and_message() {
        assert_eq!(
            shown(&LineFormat::default(), "a\nb"),
            "2026-11-21 22:00:00,007 INFO: a\\nb\n"
        );
    }

    #[test]
    fn pythons_formats_are_understood() {
        let format = LineFormat::parse(
            "%(asctime)s [%(levelname)-8s|%(levelname)6s] %(name)s.%(module)s:%(lineno)d 100%% %(message)s",
        );
        let format = format.unwrap();
        assert_eq!(
            shown(&format, "x"),
            "2026-11-21 22:00:00,007 [INFO    |  INFO] pgherd_actors.x:7 100% x\n"
        );
        let format = format.with_date_format("%d.%m.%Y %H:%M:%S").unwrap();
        assert!(shown(&format, "x").starts_with("21.11.2026 22:00:00 [INFO"));
        for (format, cause) in [
            ("50% %(message)s", "percent"),
            ("%(massage)s", "massage"),
            ("%(message)", "must end with an s"),
        ] {
            assert!(
                LineFormat::parse(format)
                    .unwrap_err()
                    .to_string()
                    .contains(cause),
                "{format}"
            );
        }
        assert!(LineFormat::default().with_date_format("%").is_err());
    }

    #[test]
    fn json_has_the_fields_of_the_format_under_their_names() {
        let constants = json!({"app": "pg", "tier": 1}).as_object().unwrap().clone();
        let format = LineFormat::default().into_json().with_constants(constants);
        let line = r#"{"asctime":"2026-11-21 22:00:00,007","levelname":"INFO","message":"a\nb","app":"pg","tier":1}"#;
        assert_eq!(shown(&format, "a\nb"), format!("{line}\n"));
        let format = LineFormat::json(vec![("msg".to_owned(), Field::Message)]);
        assert_eq!(shown(&format, "x"), "{\"msg\":\"x\"}\n");
    }
}
