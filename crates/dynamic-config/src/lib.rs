//! The only parser of the dynamic configuration, whether its JSON text comes from the `config` key,
//! `bootstrap.dcs` or the cache file. The result is always typed, complete and usable, and is
//! accompanied by diagnostics.
//!
//! An invalid value is reported, and its key keeps the previous value. Writers (the REST API and
//! `edit-config`) reject new errors but tolerate existing ones, so that these do not block
//! unrelated changes. The harmless values in `tolerated` cause only warnings, except in
//! `pgherd edit-config`.
//!
//! - Sections and keys: `settings`, `timings`, `postgresql`, `networks`, `sockets`, `roles`,
//!   `scripts`, `slots`, `standby_cluster` and `backup`.
//! - Parsing and diagnostics: `values`, `findings` and `nearest`.
//! - Whole documents: `history`, `growth` and `redaction`.

mod backup;
mod findings;
pub mod growth;
pub mod history;
mod nearest;
mod networks;
mod postgresql;
pub mod redaction;
mod roles;
mod scripts;
mod settings;
mod slots;
mod sockets;
mod standby_cluster;
mod timings;
mod tolerated;
mod values;

pub use backup::BackupSchedule;
pub use nearest::{nearest, unknown_key};
pub use networks::{Networks, network};
pub use postgresql::{Parameters, PostgresqlSection, too_many_parameters};
pub use roles::{Overlay, RoleClass};
pub use scripts::{CallbackCommands, LocalScripts, Scripts};
pub use slots::null_slot_warnings;
pub use sockets::socket_warning;
pub use standby_cluster::StandbySection;
pub use values::{bytes, flag, is_set, seconds};

use findings::{Diagnostics, Section};
use pgherd_types::site_record::SiteRole;
use pgherd_types::{Error, Settings};
use serde_json::{Map, Value};

#[derive(Clone, PartialEq, Debug)]
pub struct DynamicConfig {
    /// The source text, which is cached for the next startup.
    pub text: String,
    /// The values that the agent's decisions depend on.
    pub settings: Settings,
    pub postgresql: PostgresqlSection,
    pub standby_cluster: Option<StandbySection>,
    /// What the server publishes for other sites. It comes from the `site_role` key.
    pub site_role: Option<SiteRole>,
    pub backup: BackupSchedule,
    pub growth: growth::Growth,
    pub analyze_after_promotion: bool,
    pub prewarm_standbys: bool,
    pub synchronous_subscriptions: bool,
    pub discard_unsaved_wal: bool,
}

impl Default for DynamicConfig {
    fn default() -> Self {
        Self {
            text: "{}".to_owned(),
            settings: Settings::default(),
            postgresql: PostgresqlSection::default(),
            standby_cluster: None,
            site_role: None,
            backup: BackupSchedule::default(),
            growth: growth::Growth::default(),
            analyze_after_promotion: false,
            prewarm_standbys: false,
            synchronous_subscriptions: true,
            discard_unsaved_wal: false,
        }
    }
}

impl DynamicConfig {
    /// Reads the first configuration, without a previous one.
    pub fn first(text: &str) -> Result<Self, NotAnObject> {
        read(text, &Self::default(), true).map(|checked| checked.config)
    }

    /// This configuration with a section `standby_cluster` that has been removed from it, but is
    /// still in effect. The text includes the section, so that the cache file does too.
    pub fn with_retained_source(&self, section: &str, all_pgherd: bool) -> Option<Self> {
        let mut map = object(&self.text).ok()?;
        let section = Value::Object(object(section).ok()?);
        map.insert("standby_cluster".to_owned(), section);
        let text = Value::Object(map).to_string();
        let mut config = read(&text, self, all_pgherd).ok()?.config;
        config.settings.standby_section = None;
        Some(config)
    }
}

/// A valid configuration, and the problems in its text.
#[derive(Clone, PartialEq, Debug)]
pub struct Checked {
    pub config: DynamicConfig,
    /// One message per problem, with the key as its context. Includes the errors.
    pub warnings: Vec<Error>,
    /// Invalid values. Requests that would introduce them are rejected.
    pub config_errors: Vec<Error>,
    /// The warnings about keys that are ignored or corrected.
    pub ineffective: Vec<Error>,
}

/// The text is not a JSON object, so the previous configuration stays in use.
#[derive(Clone, PartialEq, Eq, Debug, derive_more::Display)]
#[display("the dynamic configuration is not a JSON object: {_0}")]
pub struct NotAnObject(pub String);

impl std::error::Error for NotAnObject {}

/// Parses a configuration. Keys with invalid values keep their value from `before`. `all_pgherd`
/// means that all members run pgherd, which permits shorter timeouts than Patroni does.
pub fn read(text: &str, before: &DynamicConfig, all_pgherd: bool) -> Result<Checked, NotAnObject> {
    let mut map = object(text)?;
    let diagnostics = Diagnostics::default();
    tolerated::correct(&mut map, "", &diagnostics);
    let document = Section::new(&map, "", &diagnostics);
    let standby_cluster = standby_cluster::read(&document, before.standby_cluster.as_ref());
    let section = document.section("postgresql");
    let mut config = DynamicConfig {
        text: text.to_owned(),
        settings: settings::read(
            &document,
            section.as_ref(),
            &before.settings,
            standby_cluster.as_ref(),
        ),
        postgresql: match &section {
            Some(section) => postgresql::read(section, &before.postgresql),
            None if document.is_invalid_section("postgresql") => before.postgresql.clone(),
            None => PostgresqlSection::default(),
        },
        standby_cluster,
        site_role: None,
        backup: backup::read(&document, &before.backup),
        growth: growth::read(&document, before.growth),
        analyze_after_promotion: document.flag(
            "analyze_after_promotion",
            false,
            before.analyze_after_promotion,
        ),
        prewarm_standbys: document.flag("prewarm_standbys", false, before.prewarm_standbys),
        synchronous_subscriptions: document.flag(
            "synchronous_subscriptions",
            true,
            before.synchronous_subscriptions,
        ),
        discard_unsaved_wal: document.flag(
            "discard_unsaved_wal",
            false,
            before.discard_unsaved_wal,
        ),
    };
    if let Some(section) = &section {
        section.report_unknown_except_methods(&config.postgresql.replica_methods);
    }
    document.report_unknown();
    let has_intervals = document.first(&["loop_wait", "retry_timeout"]).is_some();
    timings::correct(
        &mut config.settings,
        all_pgherd,
        has_intervals,
        &diagnostics,
    );
    let [warnings, config_errors, ineffective] = diagnostics.end();
    Ok(Checked {
        config,
        warnings,
        config_errors,
        ineffective,
    })
}

fn object(text: &str) -> Result<Map<String, Value>, NotAnObject> {
    match serde_json::from_str(text) {
        Ok(Value::Object(map)) => Ok(map),
        Ok(_) => Err(NotAnObject("found a JSON value of another type".to_owned())),
        Err(e) => Err(NotAnObject(e.to_string())),
    }
}

/// Returns an error message if a section has too many PostgreSQL parameters.
pub fn oversized_section(text: &str) -> Option<String> {
    let map = object(text).ok()?;
    let sections = map.get("postgresql")?.as_object()?.iter();
    let mut parameters =
        sections.filter(|(key, _)| key.starts_with("parameters") || *key == "recovery_conf");
    parameters.find_map(|(key, given)| {
        too_many_parameters(given.as_object()?.len())
            .map(|cause| format!("postgresql.{key}: {cause}"))
    })
}

/// Returns the errors that the change from `before` to `text` introduces.
pub fn new_errors(before: &str, text: &str, all_pgherd: bool) -> Vec<Error> {
    introduced(before, text, |text| {
        match read(text, &DynamicConfig::default(), all_pgherd) {
            Ok(checked) => checked.config_errors,
            Err(not_an_object) => vec![Error::new(not_an_object)],
        }
    })
}

/// Returns the warnings that the change from `before` to `text` introduces.
pub fn new_warnings(before: &str, text: &str, all_pgherd: bool) -> Vec<Error> {
    introduced(before, text, |text| {
        let checked = read(text, &DynamicConfig::default(), all_pgherd);
        checked.map(|checked| checked.warnings).unwrap_or_default()
    })
}

/// Returns those of the new warnings that are about ignored or corrected keys.
pub fn new_ineffective(before: &str, text: &str, all_pgherd: bool) -> Vec<Error> {
    introduced(before, text, |text| {
        let checked = read(text, &DynamicConfig::default(), all_pgherd);
        checked.map(|it| it.ineffective).unwrap_or_default()
    })
}

/// The messages that `before` does not cause, or whose key has a new value. A map is exempt from
/// the latter, so that it can be repaired one key at a time.
fn introduced(before: &str, text: &str, messages: impl Fn(&str) -> Vec<Error>) -> Vec<Error> {
    let [old, new] = [before, text].map(|text| Value::Object(object(text).unwrap_or_default()));
    let has_new_value = |message: &Error| {
        let path = message.split_context().map_or("", |(path, _)| path);
        let [old, new] = [&old, &new].map(|root| path.split('.').try_fold(root, Value::get));
        old != new && !new.is_some_and(Value::is_object)
    };
    let old_messages = messages(before);
    let mut new_messages = messages(text);
    new_messages.retain(|message| !old_messages.contains(message) || has_new_value(message));
    new_messages
}

#[cfg(test)]
mod tests;
