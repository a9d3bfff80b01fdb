//! Edits to the dynamic configuration: assignments such as `ttl=20`, merging, and diffs. No I/O.

use super::colour::{Colour, Palette};
use pgherd_dynamic_config::is_set;
use pgherd_node_config::yaml_text;
use pgherd_types::{Result, bail, shell_word};
use serde_json::{Map, Value};
use similar::{ChangeTag, TextDiff};

/// Everything after this prefix is one name, because the parameters of extensions contain dots.
const PARAMETERS: &str = "postgresql.parameters";

/// An assignment to one key. Null removes the key.
#[derive(Clone, PartialEq, Debug)]
pub struct Setting {
    path: Vec<String>,
    value: Value,
    /// Nothing follows the equals sign, as with an unset shell variable.
    is_bare: bool,
}

impl Setting {
    /// Parses `K=V`: a dotted path and a YAML value.
    pub fn parse(text: &str) -> Result<Self> {
        let (key, value) = text
            .split_once('=')
            .ok_or_else(|| format!("{text:?} is not of the form key=value"))?;
        let path: Vec<_> = match key
            .strip_prefix(PARAMETERS)
            .and_then(|rest| rest.strip_prefix('.'))
        {
            Some(name) => PARAMETERS
                .split('.')
                .chain([name])
                .map(str::to_owned)
                .collect(),
            None => key.split('.').map(str::to_owned).collect(),
        };
        if path.iter().any(|part| part.trim().is_empty()) {
            bail!("{text:?}: the key has an empty component");
        }
        Ok(Self {
            path,
            value: yaml_text::read(key, value).map_err(|error| {
                let quoted = shell_word(yaml_text::flow(&value.into()));
                error.with_hint(format!(
                    "the value is YAML; to pass it as text, write it as {quoted}"
                ))
            })?,
            is_bare: value.trim().is_empty(),
        })
    }

    /// Parses `K=V`, where K is the name of a PostgreSQL parameter.
    pub fn parse_parameter(text: &str) -> Result<Self> {
        Self::parse(&format!("{PARAMETERS}.{text}"))
    }

    /// Applies the assignment. Removing a key also removes parent maps that become empty.
    pub fn apply(&self, config: &mut Map<String, Value>) -> Result<()> {
        if (self.is_bare || self.value == "") && has_entries(config, &self.path) {
            let key = self.path.join(".");
            bail!(
                "{key}: an empty value removes no map or list",
                hint = "to remove it, set {key}=null"
            );
        }
        set(config, &self.path, &self.value).map_err(|part| {
            part.reword(|part| format!("{}: {part} is not a map", self.path.join(".")))
        })
    }
}

fn has_entries(config: &Map<String, Value>, path: &[String]) -> bool {
    let found = (path.split_first())
        .and_then(|(first, rest)| rest.iter().try_fold(config.get(first)?, Value::get));
    found.is_some_and(|it| it.is_object() || it.is_array())
}

/// Removes the keys with an empty value that would remove a map or a list of `config`, such as a
/// heading whose entries are commented out. `bare_keys` are those without any value, and `path`
/// leads to `change`. Returns the removed keys.
pub fn drop_empty_headings(
    config: &Map<String, Value>,
    change: &mut Map<String, Value>,
    bare_keys: &[Vec<String>],
    path: &[String],
) -> Vec<String> {
    let mut dropped = Vec::new();
    change.retain(|name, value| {
        let path = [path, std::slice::from_ref(name)].concat();
        if let Value::Object(inner) = value {
            dropped.extend(drop_empty_headings(config, inner, bare_keys, &path));
        }
        let is_heading = (*value == "" || bare_keys.contains(&path)) && has_entries(config, &path);
        dropped.extend(is_heading.then(|| path.join(".")));
        !is_heading
    });
    dropped
}

/// On error, returns the path component that is not a map.
fn set(config: &mut Map<String, Value>, path: &[String], value: &Value) -> Result<()> {
    let (Some(name), rest) = (path.first(), path.get(1..).unwrap_or_default()) else {
        return Ok(());
    };
    if rest.is_empty() {
        if value.is_null() {
            config.shift_remove(name);
        } else {
            config.insert(name.clone(), value.clone());
        }
        return Ok(());
    }
    // An empty section in a YAML template is stored as null.
    if !config.get(name).is_some_and(is_set) {
        if value.is_null() {
            return Ok(());
        }
        config.insert(name.clone(), Map::new().into());
    }
    let Some(Value::Object(inner)) = config.get_mut(name) else {
        return Err(name.clone().into());
    };
    set(inner, rest, value)?;
    if value.is_null() && inner.is_empty() {
        config.shift_remove(name);
    }
    Ok(())
}

/// Merges objects recursively. Null removes a key, and any other value replaces it.
pub fn merge(config: &mut Map<String, Value>, change: &Map<String, Value>) {
    for (name, value) in change {
        match value {
            Value::Null => drop(config.shift_remove(name)),
            Value::Object(change) => {
                let present = config
                    .entry(name.clone())
                    .or_insert_with(|| Map::new().into());
                if !present.is_object() {
                    *present = Map::new().into();
                }
                if let Value::Object(inner) = present {
                    merge(inner, change);
                }
            }
            other => drop(config.insert(name.clone(), other.clone())),
        }
    }
}

/// Like [`merge`]. A change that is not an object has no effect.
pub fn apply(configuration: &mut Map<String, Value>, changes: &Value) {
    if let Value::Object(changes) = changes {
        merge(configuration, changes);
    }
}

/// Returns a unified diff of two texts.
pub fn difference(old: &str, new: &str, palette: Palette) -> String {
    let mut text = "--- \n+++ \n".to_owned();
    let diff = TextDiff::from_lines(old, new);
    for hunk in diff.unified_diff().context_radius(3).iter_hunks() {
        text += &palette.paint(Colour::Cyan, &hunk.header().to_string());
        text.push('\n');
        for change in hunk.iter_changes() {
            let line = change.value().trim_end_matches('\n');
            text += &match change.tag() {
                ChangeTag::Delete => palette.paint(Colour::Red, &format!("-{line}")),
                ChangeTag::Insert => palette.paint(Colour::Green, &format!("+{line}")),
                ChangeTag::Equal => format!(" {line}"),
            };
            text.push('\n');
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn changed(mut config: Value, settings: &[&str]) -> Result<Value> {
        for text in settings {
            let Value::Object(map) = &mut config else {
                panic!("an object")
            };
            Setting::parse(text)?.apply(map)?;
        }
        Ok(config)
    }

    #[test]
    fn an_unset_section_is_replaced() {
        for unset in [Value::Null, "".into()] {
            let config = json!({"postgresql": {"parameters": unset}});
            let expected = json!({"postgresql": {"parameters": {"jit": 0}}});
            let set = |text| changed(config.clone(), &[text]);
            assert_eq!(set("postgresql.parameters.jit=0"), Ok(expected));
            assert_eq!(set("postgresql.parameters.jit=null"), Ok(config.clone()));
        }
    }

    #[test]
    fn settings_are_paths_and_yaml_values() {
        for (before, settings, after) in [
            (json!({"ttl": 30}), vec!["ttl=20"], json!({"ttl": 20})),
            (
                json!({}),
                vec!["a.b.c=on"],
                json!({"a": {"b": {"c": true}}}),
            ),
            (
                json!({"a": {"b": {"c": 1}}, "d": 1}),
                vec!["a.b.c=null"],
                json!({"d": 1}),
            ),
            (
                json!({"a": {"b": 1, "c": 2}}),
                vec!["a.b=null"],
                json!({"a": {"c": 2}}),
            ),
            (json!({}), vec!["a.b=null"], json!({})),
            (json!({}), vec!["x='a=b'"], json!({"x": "a=b"})),
            (
                json!({}),
                vec!["x=[1, b]", "y={a: ~}", "z="],
                json!({"x": [1, "b"], "y": {"a": null}}),
            ),
            (
                json!({}),
                vec!["postgresql.parameters.pg_stat_statements.track=all"],
                json!({"postgresql": {"parameters": {"pg_stat_statements.track": "all"}}}),
            ),
        ] {
            assert_eq!(changed(before, &settings), Ok(after), "{settings:?}");
        }
        for (setting, part) in [
            ("ttl", "key=value"),
            ("=1", "empty"),
            ("a..b=1", "empty"),
            ("a=[", "a:"),
            ("ttl.x=1", "ttl is not"),
        ] {
            let error = changed(json!({"ttl": 30}), &[setting]).unwrap_err();
            assert!(error.to_string().contains(part), "{setting}: {error}");
        }
        let parameter = Setting::parse_parameter("auto_explain.log_nested=on").unwrap();
        assert_eq!(
            parameter.path,
            ["postgresql", "parameters", "auto_explain.log_nested"]
        );
    }

    #[test]
    fn merging_keeps_the_order_of_keys() {
        let mut config = json!({"b": 1, "a": {"x": 1, "y": 2}, "c": 3});
        let change =
            json!({"a": {"y": null, "z": {"n": null}}, "b": {"k": 1}, "c": null, "d": [null]});
        let (Value::Object(map), Value::Object(change)) = (&mut config, &change) else {
            panic!("objects")
        };
        merge(map, change);
        assert_eq!(
            config.to_string(),
            r#"{"b":{"k":1},"a":{"x":1,"z":{}},"d":[null]}"#
        );
    }

    #[test]
    fn differences_are_unified() {
        let (old, new) = ("a: 1\nb: 2\nc: 3\n", "a: 1\nb: 20\nc: 3\n");
        assert_eq!(
            difference(old, new, Palette::default()),
            "--- \n+++ \n@@ -1,3 +1,3 @@\n a: 1\n-b: 2\n+b: 20\n c: 3\n"
        );
        let coloured = difference(old, new, Palette::new(true, |_| None));
        assert!(
            coloured.contains("\x1b[31m-b: 2\x1b[0m\n\x1b[32m+b: 20\x1b[0m\n"),
            "{coloured:?}"
        );
    }
}
