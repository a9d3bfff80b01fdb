//! The section `backup` of the dynamic configuration: when backups are taken and verified, and how
//! many are retained.
//!
//! A time that is skipped when daylight saving time begins is due directly after the change, and a
//! repeated one is due once.

use crate::findings::Section;
use crate::values::{flag, whole};
use croner::Cron;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use pgherd_types::{BackupKind, WallTime};
use serde_json::Value;

const CRON: &str = "a cron expression with five fields, such as \"0 2 * * 0\", or off";
/// The test of a large database may outlast the interval of its schedule.
const VERIFICATION_MS_MIN: i64 = 86_400_000;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackupSchedule {
    /// Valid cron expressions; `None` is `off`.
    pub full: Option<String>,
    pub incremental: Option<String>,
    pub verify: Option<String>,
    /// A valid name.
    pub time_zone: String,
    /// The number of full backups; `None` leaves it to pgBackRest's configuration.
    pub retention: Option<u32>,
}

impl Default for BackupSchedule {
    fn default() -> Self {
        Self {
            full: Some("0 2 * * 0".to_owned()),
            incremental: Some("0 2 * * *".to_owned()),
            verify: None,
            time_zone: "UTC".to_owned(),
            retention: None,
        }
    }
}

pub(crate) fn read(document: &Section<'_>, before: &BackupSchedule) -> BackupSchedule {
    let default = BackupSchedule::default();
    let Some(section) = document.section("backup") else {
        return if document.is_invalid_section("backup") {
            before.clone()
        } else {
            default
        };
    };
    let schedule = BackupSchedule {
        full: section.read(
            &["full"],
            default.full,
            before.full.clone(),
            CRON,
            expression,
        ),
        incremental: section.read(
            &["incremental"],
            default.incremental,
            before.incremental.clone(),
            CRON,
            expression,
        ),
        verify: section.read(&["verify"], None, before.verify.clone(), CRON, expression),
        time_zone: section.read(
            &["time_zone"],
            default.time_zone,
            before.time_zone.clone(),
            "the name of a time zone, such as Europe/Berlin",
            |value| {
                value
                    .as_str()
                    .filter(|it| TimeZone::get(it).is_ok())
                    .map(str::to_owned)
            },
        ),
        retention: section.read(
            &["retention"],
            None,
            before.retention,
            "a number of full backups from 1 to 9999",
            |value| {
                u32::try_from(whole(value)?)
                    .ok()
                    .filter(|it| (1..=9999).contains(it))
                    .map(Some)
            },
        ),
    };
    section.report_unknown();
    schedule
}

/// An expression that never matches, such as February 30, is invalid.
fn expression(value: &Value) -> Option<Option<String>> {
    if flag(value) == Some(false) {
        return Some(None);
    }
    let text = value
        .as_str()
        .filter(|it| it.split_whitespace().count() == 5)?;
    let start = Timestamp::UNIX_EPOCH.to_zoned_datetime(TimeZone::UTC);
    text.parse::<Cron>()
        .ok()?
        .find_next_occurrence(&start, true)
        .ok()?;
    Some(Some(text.to_owned()))
}

impl BackupSchedule {
    pub const fn is_off(&self) -> bool {
        self.full.is_none() && self.incremental.is_none()
    }

    /// The next backup and its time, which is in the past if it was missed. The arguments are the
    /// start times of the latest full backup, and of the latest one of any kind.
    pub fn next(&self, full_at: WallTime, any_at: WallTime) -> Option<(BackupKind, WallTime)> {
        let full = self.after(self.full.as_deref(), full_at);
        let incremental = self.after(self.incremental.as_deref(), any_at);
        match (full, incremental) {
            (Some(full), Some(incremental)) if incremental < full => {
                Some((BackupKind::Incremental, incremental))
            }
            (Some(full), _) => Some((BackupKind::Full, full)),
            (None, incremental) => Some((BackupKind::Incremental, incremental?)),
        }
    }

    /// Like `next`, but `None` unless a backup is due. A missed full backup replaces a missed
    /// incremental one.
    pub fn due(
        &self,
        full_at: WallTime,
        any_at: WallTime,
        now: WallTime,
    ) -> Option<(BackupKind, WallTime)> {
        let (kind, at) = self.next(full_at, any_at).filter(|(_, at)| *at <= now)?;
        let is_full = self
            .after(self.full.as_deref(), full_at)
            .is_some_and(|it| it <= now);
        Some((if is_full { BackupKind::Full } else { kind }, at))
    }

    /// `last` is the time of the last verification. The first one is due at once.
    pub fn is_verification_due(&self, last: Option<WallTime>, now: WallTime) -> bool {
        let is_due = |last| {
            self.after(self.verify.as_deref(), last)
                .is_some_and(|it| it <= now)
        };
        self.verify.is_some() && last.is_none_or(is_due)
    }

    /// Whether a test that has been due since this time has missed the next scheduled time too.
    pub fn is_verification_overdue(&self, due_since: WallTime, now: WallTime) -> bool {
        let next = self.after(self.verify.as_deref(), due_since);
        let limit = next.map(|at| at.max(WallTime(due_since.0 + VERIFICATION_MS_MIN)));
        limit.is_some_and(|at| at <= now)
    }

    fn after(&self, expression: Option<&str>, time: WallTime) -> Option<WallTime> {
        let zone = TimeZone::get(&self.time_zone).unwrap_or(TimeZone::UTC);
        let time = Timestamp::from_second(time.0.div_euclid(1000))
            .ok()?
            .to_zoned_datetime(zone);
        let next = expression?
            .parse::<Cron>()
            .ok()?
            .find_next_occurrence(&time, false)
            .ok()?;
        Some(WallTime(next.timestamp().as_millisecond()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> WallTime {
        WallTime(text.parse::<Timestamp>().unwrap().as_millisecond())
    }

    #[test]
    fn a_missed_backup_stays_due_and_the_full_one_takes_precedence() {
        let schedule = BackupSchedule::default();
        let (sunday, friday) = (at("2030-01-06T02:00:01Z"), at("2030-01-11T02:00:01Z"));
        let due = |now| schedule.due(sunday, friday, at(now)).map(|(kind, _)| kind);
        assert_eq!(due("2030-01-12T01:59:59Z"), None);
        assert_eq!(due("2030-01-12T23:00:00Z"), Some(BackupKind::Incremental));
        assert_eq!(due("2030-01-13T02:00:00Z"), Some(BackupKind::Full));
    }

    #[test]
    fn a_test_is_overdue_at_its_next_scheduled_time_but_not_within_a_day() {
        for (verify, now, expected) in [
            ("0 4 * * 0", "2030-01-13T03:59:00Z", false),
            ("0 4 * * 0", "2030-01-13T04:00:00Z", true),
            ("0 * * * *", "2030-01-07T04:00:00Z", false),
            ("0 * * * *", "2030-01-07T04:00:01Z", true),
        ] {
            let schedule = BackupSchedule {
                verify: Some(verify.to_owned()),
                ..BackupSchedule::default()
            };
            let is_overdue = schedule.is_verification_overdue(at("2030-01-06T04:00:01Z"), at(now));
            assert_eq!(is_overdue, expected, "{verify} at {now}");
        }
    }

    #[test]
    fn a_skipped_or_repeated_time_is_due_once() {
        let schedule = BackupSchedule {
            full: Some("30 2 * * *".to_owned()),
            incremental: None,
            verify: None,
            time_zone: "Europe/Berlin".to_owned(),
            retention: None,
        };
        let next = |last| schedule.next(at(last), at(last)).unwrap().1;
        assert_eq!(next("2030-03-30T01:30:00Z"), at("2030-03-31T01:00:00Z"));
        assert_eq!(next("2030-03-31T01:00:00Z"), at("2030-04-01T00:30:00Z"));
        assert_eq!(next("2030-10-26T00:30:00Z"), at("2030-10-27T00:30:00Z"));
        assert_eq!(next("2030-10-27T00:30:00Z"), at("2030-10-28T01:30:00Z"));
    }

    #[test]
    fn an_invalid_schedule_is_an_error() {
        let errors = |section: &str| {
            crate::new_errors("{}", &format!(r#"{{"backup": {{{section}}}}}"#), true)
        };
        assert_eq!(
            errors(r#""full": "0 3 * * SAT", "incremental": "off", "retention": 4"#),
            []
        );
        for section in [
            r#""full": "daily""#,
            r#""full": "0 0 2 * * *""#,
            r#""incremental": "0 2 30 2 *""#,
            r#""time_zone": "Berlin""#,
            r#""retention": 0"#,
        ] {
            assert_eq!(errors(section).len(), 1, "{section}");
        }
    }
}
