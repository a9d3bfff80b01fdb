//! The raised conditions, and what to log about their changes.

use crate::kind::Kind;
use log::Level;
use pgherd_types::{Condition, Error, Now, Severity};
use std::collections::BTreeMap;
use std::time::Duration;

/// Further subjects of a kind are only counted, so that they cannot displace other kinds.
const SUBJECTS_MAX: usize = 5;

type Message = (&'static Kind, Level, String);

pub struct Registry {
    /// The key is the ID and the subject of a condition.
    entries: BTreeMap<(&'static str, String), Entry>,
    messages: Vec<Message>,
}

struct Entry {
    kind: &'static Kind,
    text: Error,
    since: Now,
    is_active: bool,
}

impl Entry {
    /// Returns true if the delay has just ended.
    fn activate(&mut self, now: Now) -> bool {
        let was_active = self.is_active;
        self.is_active |= now.mono.since(self.since.mono) >= Duration::from_secs(self.kind.delay_s);
        self.is_active && !was_active
    }

    fn message(&self) -> Message {
        let level = match self.kind.severity {
            _ if !self.is_active => return (self.kind, Level::Info, self.text.cause()),
            Severity::Advice => Level::Info,
            Severity::Warning => Level::Warn,
            Severity::Critical => Level::Error,
        };
        let text = self.text.clone().or_hint(self.kind.remedy);
        (self.kind, level, text.to_string())
    }
}

impl Registry {
    pub const fn new() -> Self {
        Self {
            entries: BTreeMap::new(),
            messages: Vec::new(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn raise(&mut self, kind: &'static Kind, subject: String, text: Error, now: Now) {
        let entry = self.entries.entry((kind.id, subject)).or_insert(Entry {
            kind,
            text: Error::default(),
            since: now,
            is_active: false,
        });
        if entry.activate(now) || entry.text != text {
            entry.text = text;
            self.messages.push(entry.message());
        }
    }

    pub fn clear(&mut self, kind: &'static Kind, is_cleared: impl Fn(&str) -> bool) {
        let mut was_active = false;
        self.entries.retain(|(id, subject), entry| {
            let is_removed = *id == kind.id && is_cleared(subject);
            was_active |= is_removed && entry.is_active;
            !is_removed
        });
        if was_active && self.entries.keys().all(|(id, _)| *id != kind.id) {
            let text = format!("the condition {} has been cleared", kind.id);
            self.messages.push((kind, Level::Info, text));
        }
    }

    pub fn active(&mut self, now: Now) -> Vec<Condition> {
        for entry in self.entries.values_mut() {
            if entry.activate(now) {
                self.messages.push(entry.message());
            }
        }
        let entries: Vec<_> = self.entries.values().filter(|it| it.is_active).collect();
        let mut conditions = Vec::new();
        for of_kind in entries.chunk_by(|a, b| a.kind.id == b.kind.id) {
            let shown = of_kind.iter().take(SUBJECTS_MAX);
            conditions.extend(shown.map(|it| it.kind.condition(&it.text, Some(it.since.wall))));
            let omitted = of_kind.len().saturating_sub(SUBJECTS_MAX);
            if let Some(last) = conditions.last_mut().filter(|_| omitted > 0) {
                last.cause += &format!(" (the log has {omitted} more)");
            }
        }
        conditions.sort_by_key(|it| it.severity.rank());
        conditions
    }

    pub fn take_messages(&mut self) -> Vec<Message> {
        self.messages.retain(|(kind, ..)| kind.is_logged);
        std::mem::take(&mut self.messages)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_types::{Instant, WallTime};

    crate::conditions! {
        /// A warning with a delay.
        SLOW { id: "slow", severity: Warning, remedy: "wait", delay_s: 5 }
        /// An immediate failure.
        URGENT { id: "urgent", severity: Critical, remedy: "repair it" }
    }

    fn at(seconds: u32) -> Now {
        Now {
            mono: Instant::default() + Duration::from_secs(seconds.into()),
            wall: WallTime(i64::from(seconds) * 1000),
        }
    }

    fn log(registry: &mut Registry) -> Vec<String> {
        let messages = registry.take_messages().into_iter();
        messages
            .map(|(_, level, text)| format!("{level} {text}"))
            .collect()
    }

    #[test]
    fn a_brief_failure_is_neither_published_nor_a_warning() {
        let mut registry = Registry::new();
        for start in [0, 10] {
            registry.raise(&SLOW, String::new(), "failed".into(), at(start));
            assert_eq!(registry.active(at(start + 4)), []);
            registry.clear(&SLOW, |_| true);
            assert_eq!(log(&mut registry), ["INFO failed"]);
        }
    }

    #[test]
    fn each_cause_is_logged_once_and_keeps_the_time_of_the_first() {
        let mut registry = Registry::new();
        for (second, text) in [(1, "a"), (6, "a"), (7, "a"), (8, "b (c); hint: d")] {
            registry.raise(&SLOW, String::new(), Error::from_wire(text), at(second));
        }
        let active = registry.active(at(9));
        assert_eq!(active[0].to_string(), "b (c); hint: d");
        assert_eq!(active[0].since, Some(WallTime(1000)));
        registry.clear(&SLOW, |_| true);
        let expected = [
            "INFO a",
            "WARN a; hint: wait",
            "WARN b (c); hint: d",
            "INFO the condition slow has been cleared",
        ];
        assert_eq!(log(&mut registry), expected);
    }

    #[test]
    fn many_subjects_do_not_hide_another_kind() {
        let mut registry = Registry::new();
        for kind in ALL {
            for subject in 0..8 {
                registry.raise(kind, subject.to_string(), "failed".into(), at(0));
            }
        }
        registry.clear(&URGENT, |subject| subject != "3");
        let active = registry.active(at(5));
        assert_eq!((active.len(), active[0].id.as_str()), (6, "urgent"));
        assert_eq!(active[5].cause, "failed (the log has 3 more)");
    }
}
