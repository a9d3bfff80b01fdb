//! Parses a YAML document into a tree of values, each with its source line. The scanner is
//! `yaml-rust2`. Values, anchors, merge keys (`<<`) and duplicate keys are interpreted as in PyYAML.

use super::scalar;
use crate::error::SettingsError;
use config::{Map, Value, ValueKind};
use pgherd_types::{Error, Result, bail, err};
use std::collections::HashMap;
use yaml_rust2::parser::{Event, Parser, Tag};
use yaml_rust2::scanner::{Marker, ScanError, TScalarStyle};

/// These limits protect against unbounded nesting and exponential alias expansion.
const VALUES_MAX: usize = 100_000;
const DEPTH_MAX: usize = 64;

#[derive(Debug)]
pub struct Document {
    /// `Nil` for an empty text.
    pub root: Value,
    /// A message for each repeated key. The tree has its last value.
    pub duplicates: Vec<Error>,
    /// The paths of the keys that have no value at all, as opposed to an explicit null.
    pub bare_keys: Vec<Vec<String>>,
}

/// Parses `text`. `origin` is the file name for errors and values. Errors also name the line.
pub fn parse(origin: &str, text: &str) -> Result<Document, SettingsError> {
    let mut parser = Parser::new_from_str(text);
    let mut loader = Loader {
        origin,
        open: Vec::new(),
        anchors: HashMap::new(),
        root: None,
        values: 0,
        duplicates: Vec::new(),
        bare_keys: Vec::new(),
    };
    let mut documents = 0;
    loop {
        let (event, mark) = parser
            .next_token()
            .map_err(|e| at(origin, line_of(&e, text), e.info()))?;
        match event {
            Event::StreamEnd => break,
            Event::DocumentStart if documents > 0 => {
                return Err(at(
                    origin,
                    mark.line(),
                    "multiple documents are not allowed",
                ));
            }
            Event::DocumentStart => documents += 1,
            other => loader
                .take(other, &mark)
                .map_err(|cause| at(origin, mark.line(), &cause))?,
        }
    }
    Ok(Document {
        root: loader
            .root
            .unwrap_or_else(|| Value::new(None, ValueKind::Nil)),
        duplicates: loader.duplicates,
        bare_keys: loader.bare_keys,
    })
}

/// The scanner reports the line on which a value begins. If the error is a tab in the indentation,
/// the tab may be on a later line.
fn line_of(error: &ScanError, text: &str) -> usize {
    let begins = error.marker().line();
    let has_tab_in_front =
        |line: &str| line.trim_start_matches(' ').starts_with('\t') && !line.trim().is_empty();
    let mut lines = text.lines().zip(1..).skip(begins.saturating_sub(1));
    let tab = lines.find(|(line, _)| error.info().contains("tab") && has_tab_in_front(line));
    tab.map_or(begins, |(_, number)| number)
}

fn at(origin: &str, line: usize, cause: impl Into<Error>) -> SettingsError {
    SettingsError::at(format!("{origin}:{line}"), cause)
}

/// A list or map whose end has not been read yet.
enum Open {
    List {
        items: Vec<Value>,
        anchor: usize,
        line: usize,
    },
    Map {
        entries: Map<String, Value>,
        merged: Vec<String>,
        key: Option<Key>,
        anchor: usize,
        line: usize,
    },
}

enum Key {
    Named(String),
    Merge,
}

struct Loader<'a> {
    origin: &'a str,
    open: Vec<Open>,
    anchors: HashMap<usize, (Value, usize)>,
    root: Option<Value>,
    values: usize,
    duplicates: Vec<Error>,
    bare_keys: Vec<Vec<String>>,
}

impl Loader<'_> {
    fn take(&mut self, event: Event, mark: &Marker) -> Result<()> {
        match event {
            Event::Scalar(text, style, anchor, tag) => {
                self.scalar(text, style, anchor, tag.as_ref(), mark)
            }
            Event::SequenceStart(anchor, tag) => {
                known_tag(tag.as_ref(), "seq")?;
                self.begin(Open::List {
                    items: Vec::new(),
                    anchor,
                    line: mark.line(),
                })
            }
            Event::MappingStart(anchor, tag) => {
                known_tag(tag.as_ref(), "map")?;
                self.begin(Open::Map {
                    entries: Map::new(),
                    merged: Vec::new(),
                    key: None,
                    anchor,
                    line: mark.line(),
                })
            }
            Event::SequenceEnd | Event::MappingEnd => self.end(mark),
            Event::Alias(id) => {
                let (value, size) = self
                    .anchors
                    .get(&id)
                    .cloned()
                    .ok_or("an alias refers to itself")?;
                self.place(value, size, 0, mark)
            }
            Event::Nothing
            | Event::StreamStart
            | Event::StreamEnd
            | Event::DocumentStart
            | Event::DocumentEnd => Ok(()),
        }
    }

    fn scalar(
        &mut self,
        text: String,
        style: TScalarStyle,
        anchor: usize,
        tag: Option<&Tag>,
        mark: &Marker,
    ) -> Result<()> {
        let plain = matches!(style, TScalarStyle::Plain);
        if let Some(Open::Map {
            key: key @ None, ..
        }) = self.open.last_mut()
        {
            // A key is always a string, even if it looks like another type, such as `on:` or `1:`.
            *key = Some(if plain && text == "<<" {
                Key::Merge
            } else {
                Key::Named(text.clone())
            });
            if anchor > 0 {
                self.anchors.insert(
                    anchor,
                    (self.value(ValueKind::String(text), mark.line()), 1),
                );
            }
            return Ok(());
        }
        if plain && text.is_empty() {
            self.bare_keys.extend(self.path());
        }
        let kind = match short_tag(tag)? {
            None if plain => scalar::resolve(&text),
            None | Some("str") => ValueKind::String(text),
            Some("int" | "float" | "bool" | "null") => scalar::resolve(&text),
            Some(other) => bail!("the tag !!{other} is not supported"),
        };
        let value = self.value(kind, mark.line());
        self.place(value, 1, anchor, mark)
    }

    /// The keys that lead to the next value, unless it is in a list.
    fn path(&self) -> Option<Vec<String>> {
        let name = |open: &Open| match open {
            Open::Map {
                key: Some(Key::Named(name)),
                ..
            } => Some(name.clone()),
            _ => None,
        };
        self.open.iter().map(name).collect()
    }

    fn value(&self, kind: ValueKind, line: usize) -> Value {
        Value::new(Some(&format!("{}:{line}", self.origin)), kind)
    }

    fn begin(&mut self, open: Open) -> Result<()> {
        if matches!(self.open.last(), Some(Open::Map { key: None, .. })) {
            bail!("a list or map cannot be a key");
        }
        if self.open.len() >= DEPTH_MAX {
            bail!("nested deeper than {DEPTH_MAX} levels");
        }
        self.open.push(open);
        Ok(())
    }

    fn end(&mut self, mark: &Marker) -> Result<()> {
        let (kind, anchor, line) = match self.open.pop() {
            Some(Open::List {
                items,
                anchor,
                line,
            }) => (ValueKind::Array(items), anchor, line),
            Some(Open::Map {
                entries,
                anchor,
                line,
                ..
            }) => (ValueKind::Table(entries), anchor, line),
            None => return Ok(()),
        };
        let value = self.value(kind, line);
        let size = if anchor > 0 { size_of(&value) } else { 1 };
        self.place(value, size, anchor, mark)
    }

    fn place(&mut self, value: Value, size: usize, anchor: usize, mark: &Marker) -> Result<()> {
        self.values += size;
        if self.values > VALUES_MAX {
            bail!("more than {VALUES_MAX} values");
        }
        if anchor > 0 {
            self.anchors.insert(anchor, (value.clone(), size));
        }
        match self.open.last_mut() {
            None => self.root = Some(value),
            Some(Open::List { items, .. }) => items.push(value),
            Some(Open::Map {
                entries,
                merged,
                key,
                ..
            }) => match key.take() {
                None => *key = Some(Key::Named(value.kind.to_string())),
                Some(Key::Merge) => merge(entries, merged, value)?,
                Some(Key::Named(name)) => {
                    let explicit = entries.contains_key(&name) && !merged.contains(&name);
                    if explicit {
                        let (origin, line) = (self.origin, mark.line());
                        (self.duplicates)
                            .push(err!("{origin}:{line}: the key {name} appears twice"));
                    }
                    merged.retain(|m| *m != name);
                    entries.insert(name, value);
                }
            },
        }
        Ok(())
    }
}

/// Handles `<<: *defaults` and `<<: [*a, *b]`. It adds the keys that the map does not have itself.
fn merge(entries: &mut Map<String, Value>, merged: &mut Vec<String>, value: Value) -> Result<()> {
    let sources = match value.kind {
        ValueKind::Array(items) => items,
        other => vec![Value::new(None, other)],
    };
    for source in sources {
        let ValueKind::Table(table) = source.kind else {
            bail!("<< requires a map or a list of maps");
        };
        for (name, value) in table {
            if !entries.contains_key(&name) {
                merged.push(name.clone());
                entries.insert(name, value);
            }
        }
    }
    Ok(())
}

fn size_of(value: &Value) -> usize {
    match &value.kind {
        ValueKind::Array(items) => 1 + items.iter().map(size_of).sum::<usize>(),
        ValueKind::Table(entries) => 1 + entries.values().map(size_of).sum::<usize>(),
        _ => 1,
    }
}

/// The name of a standard tag: `str` for `!!str`. Other tags are an error.
fn short_tag(tag: Option<&Tag>) -> Result<Option<&str>> {
    match tag {
        None => Ok(None),
        Some(tag) if tag.handle == "tag:yaml.org,2002:" => Ok(Some(&tag.suffix)),
        Some(tag) if tag.handle.is_empty() && tag.suffix == "!" => Ok(Some("str")),
        Some(tag) => bail!("the tag {}{} is not supported", tag.handle, tag.suffix),
    }
}

fn known_tag(tag: Option<&Tag>, expected: &str) -> Result<()> {
    match short_tag(tag)? {
        None => Ok(()),
        Some(name) if name == expected => Ok(()),
        Some(other) => bail!("the tag !!{other} is not supported here"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fmt::Write as _;

    fn json(text: &str) -> String {
        let root = parse("f.yml", text).unwrap().root;
        serde_json::to_string(&root.try_deserialize::<serde_json::Value>().unwrap()).unwrap()
    }

    #[test]
    fn trees_keep_order_case_and_yaml_1_1_meaning() {
        let cases = [
            (
                "b: on\nA: 0123\nc: '0123'",
                r#"{"b":true,"A":83,"c":"0123"}"#,
            ),
            ("on: 1\n1: [a, ~, 'x']", r#"{"on":1,"1":["a",null,"x"]}"#),
            (
                "p:\n  pg_stat_statements.track: all",
                r#"{"p":{"pg_stat_statements.track":"all"}}"#,
            ),
            (
                "x: &d {a: 1, b: 2}\ny:\n  <<: *d\n  b: 3",
                r#"{"x":{"a":1,"b":2},"y":{"a":1,"b":3}}"#,
            ),
            ("y: {b: 3, <<: {a: 1, b: 2}}", r#"{"y":{"b":3,"a":1}}"#),
            ("k: |\n  host all\n  x\n", r#"{"k":"host all\nx\n"}"#),
            (
                "a: !!str 12\nb: 18446744073709551615",
                r#"{"a":"12","b":18446744073709551615}"#,
            ),
            ("", "null"),
            ("# only a comment\n", "null"),
        ];
        for (text, expected) in cases {
            assert_eq!(json(text), expected, "{text}");
        }
    }

    #[test]
    fn errors_report_the_line() {
        let cases = [
            ("a: 1\nb: [1, 2\nc: 3", "f.yml:"),
            ("a: 1\n---\nb: 2", "f.yml:2: "),
            ("a: !!python/none x", "is not supported"),
            ("? [1, 2]\n: x", "cannot be a key"),
            ("a: *nope", "f.yml:1: "),
            ("a:\n  b: c\n\t\td: e\n", "f.yml:3: "),
            ("a:\n  b: c\n\n  \td: e\n", "f.yml:4: "),
            ("a: &x [*x]", "f.yml:1: "),
        ];
        for (text, part) in cases {
            let error = parse("f.yml", text).unwrap_err();
            assert!(error.to_string().contains(part), "{text:?}: {error}");
        }
        assert_eq!(
            parse("f", "a: 1\na: 2").unwrap().duplicates,
            ["f:2: the key a appears twice".into()]
        );
    }

    #[test]
    fn size_and_depth_are_limited() {
        let deep = "[".repeat(100_000);
        assert!(parse("f", &deep).is_err());
        let block: String = (0..100)
            .map(|depth| format!("{}a:\n", " ".repeat(depth)))
            .collect();
        assert!(parse("f", &block).unwrap_err().to_string().contains("nest"));
        let mut bomb = "a0: &a0 [x,x,x,x,x,x,x,x,x,x]\n".to_owned();
        for level in 1..9 {
            let item = format!("*a{}", level - 1);
            let _ = writeln!(
                bomb,
                "a{level}: &a{level} [{}]",
                [item.as_str(); 10].join(",")
            );
        }
        assert!(
            parse("f", &bomb)
                .unwrap_err()
                .to_string()
                .contains("more than")
        );
    }
}
