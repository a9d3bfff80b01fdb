//! The user's scripts. The local configuration overrides the dynamic one, key by key.

use crate::findings::Section;
use pgherd_types::CallbackAction;
use std::collections::BTreeMap;
use std::time::Duration;

const CALLBACK_TIMEOUT: Duration = Duration::from_secs(60);
/// Longer timeouts are rejected.
const SECONDS_MAX: u64 = 86_400;

/// The commands of `postgresql.callbacks`, each split into words.
pub type CallbackCommands = BTreeMap<CallbackAction, Vec<String>>;

/// The user's scripts, each split into words.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Scripts {
    /// `postgresql.callbacks`.
    pub callbacks: CallbackCommands,
    pub callback_timeout: Duration,
    /// `postgresql.pre_promote`, or empty.
    pub pre_promote: Vec<String>,
    /// `postgresql.before_stop`, or empty.
    pub before_stop: Vec<String>,
}

impl Default for Scripts {
    fn default() -> Self {
        LocalScripts::default().over(Self::none())
    }
}

/// The scripts of the local configuration. The others come from the dynamic one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LocalScripts {
    pub callbacks: Option<CallbackCommands>,
    pub callback_timeout: Option<Duration>,
    pub pre_promote: Option<Vec<String>>,
    pub before_stop: Option<Vec<String>>,
}

impl LocalScripts {
    pub fn over(&self, shared: Scripts) -> Scripts {
        let local = self.clone();
        Scripts {
            callbacks: local.callbacks.unwrap_or(shared.callbacks),
            callback_timeout: local.callback_timeout.unwrap_or(shared.callback_timeout),
            pre_promote: local.pre_promote.unwrap_or(shared.pre_promote),
            before_stop: local.before_stop.unwrap_or(shared.before_stop),
        }
    }
}

impl Scripts {
    fn none() -> Self {
        let (callbacks, none) = (BTreeMap::new(), Vec::new());
        Self {
            callbacks,
            callback_timeout: CALLBACK_TIMEOUT,
            pre_promote: none.clone(),
            before_stop: none,
        }
    }

    pub(crate) fn read(section: &Section<'_>, before: &Self) -> Self {
        let expected = format!("between 1 and {SECONDS_MAX} seconds");
        Self {
            callbacks: callbacks(section, &before.callbacks),
            callback_timeout: section.seconds_in(
                &["callback_timeout"],
                1..=SECONDS_MAX,
                CALLBACK_TIMEOUT,
                before.callback_timeout,
                &expected,
            ),
            pre_promote: command(section, "pre_promote", &before.pre_promote),
            before_stop: command(section, "before_stop", &before.before_stop),
        }
    }
}

fn callbacks(section: &Section<'_>, before: &CallbackCommands) -> CallbackCommands {
    let Some(callbacks) = section.section("callbacks") else {
        return if section.is_invalid_section("callbacks") {
            before.clone()
        } else {
            CallbackCommands::new()
        };
    };
    let none = Vec::new();
    let words = |action: CallbackAction| {
        (
            action,
            command(
                &callbacks,
                action.as_str(),
                before.get(&action).unwrap_or(&none),
            ),
        )
    };
    let commands = CallbackAction::ALL
        .into_iter()
        .map(words)
        .filter(|(_, words)| !words.is_empty())
        .collect();
    callbacks.report_unknown();
    commands
}

fn command(section: &Section<'_>, key: &str, before: &[String]) -> Vec<String> {
    let expected = "a command with balanced quotes and backslashes";
    section.read(&[key], Vec::new(), before.to_vec(), expected, |value| {
        shlex::split(value.as_str()?)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shared(section: &str) -> Scripts {
        let text = format!("{{\"postgresql\":{section}}}");
        let checked = crate::read(&text, &crate::DynamicConfig::default(), true).unwrap();
        assert_eq!(checked.warnings, []);
        checked.config.postgresql.scripts
    }

    #[test]
    fn local_keys_replace_dynamic_keys_entirely() {
        let text = r#"{"callbacks":{"on_start":"/x start","on_stop":"/x 'a b'"},"callback_timeout":"5","before_stop":"/s"}"#;
        let section = shared(text);
        assert_eq!(LocalScripts::default().over(section.clone()), section);
        assert_eq!(section.callbacks[&CallbackAction::OnStop], ["/x", "a b"]);
        assert_eq!(
            (section.callback_timeout, section.pre_promote.len()),
            (Duration::from_secs(5), 0)
        );
        let callbacks = [(CallbackAction::OnReload, vec!["/own".to_owned()])];
        let local = LocalScripts {
            callbacks: Some(callbacks.clone().into()),
            before_stop: Some(Vec::new()),
            ..LocalScripts::default()
        };
        let scripts = local.over(section);
        assert_eq!(
            scripts.callbacks,
            callbacks.into(),
            "no merge of single actions"
        );
        assert!(
            scripts.before_stop.is_empty(),
            "an empty command disables it"
        );
    }
}
