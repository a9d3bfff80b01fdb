//! The syntax of Kubernetes names and labels. The API server would reject an invalid one only at
//! the first write, which may be during a failover.

use pgherd_types::{Result, bail};

const LABEL_MAX: usize = 63;
const OBJECT_NAME_MAX: usize = 253;

/// The name of a namespace or a port.
pub fn dns_label(text: &str) -> Result<()> {
    if text.len() <= LABEL_MAX && is_lower_case_word(text) {
        return Ok(());
    }
    bail!(
        "{text:?} is not a valid name in Kubernetes: it must have at most {LABEL_MAX} lower-case \
         letters, digits or hyphens, and begin and end with a letter or digit"
    )
}

/// The name of a Pod, a ConfigMap or an Endpoints object.
pub fn object_name(text: &str) -> Result<()> {
    if text.len() <= OBJECT_NAME_MAX && text.split('.').all(is_lower_case_word) {
        return Ok(());
    }
    bail!(
        "{text:?} is not a valid name for a Kubernetes object: it must have at most \
         {OBJECT_NAME_MAX} lower-case letters, digits, hyphens or dots, and each part must begin \
         and end with a letter or digit"
    )
}

/// The cluster's name is both a label value and the prefix of object names.
pub fn scope(text: &str) -> Result<()> {
    object_name(text).and_then(|()| label_value(text))
}

pub fn label_key(text: &str) -> Result<()> {
    let (has_valid_prefix, name) = match text.split_once('/') {
        Some((prefix, name)) => (object_name(prefix).is_ok(), name),
        None => (true, text),
    };
    if has_valid_prefix && is_label_word(name) {
        return Ok(());
    }
    bail!(
        "{text:?} is not a valid Kubernetes label: after an optional prefix such as example.com/, \
         it must have at most {LABEL_MAX} letters, digits, hyphens, underscores or dots, and begin \
         and end with a letter or digit"
    )
}

pub fn label_value(text: &str) -> Result<()> {
    if text.is_empty() || is_label_word(text) {
        return Ok(());
    }
    bail!(
        "{text:?} is not a valid value for a Kubernetes label: it must have at most {LABEL_MAX} \
         letters, digits, hyphens, underscores or dots, and begin and end with a letter or digit"
    )
}

fn is_lower_case_word(text: &str) -> bool {
    is_word(text, "-") && !text.contains(|c: char| c.is_ascii_uppercase())
}

fn is_label_word(text: &str) -> bool {
    text.len() <= LABEL_MAX && is_word(text, "-_.")
}

/// Letters and digits, with `separators` only between them.
fn is_word(text: &str, separators: &str) -> bool {
    let is_alphanumeric = |c: char| c.is_ascii_alphanumeric();
    text.starts_with(is_alphanumeric)
        && text.ends_with(is_alphanumeric)
        && text
            .chars()
            .all(|c| is_alphanumeric(c) || separators.contains(c))
}
