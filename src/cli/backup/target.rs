//! The options that state where a recovery ends.

use clap::{ArgGroup, Args};
use jiff::civil::DateTime;
use jiff::fmt::temporal::Pieces;
use jiff::tz::TimeZone;
use jiff::{Timestamp, Zoned};
use pgherd_types::{Lsn, RecoveryEnd, RestoreTarget, Timeline};
use serde_json::{Map, Value, json};

#[derive(Args)]
#[command(group = ArgGroup::new("target"))]
pub struct TargetArguments {
    /// Recover the commits up to this time. Without an offset, it is in this machine's time zone.
    #[arg(long, group = "target", value_name = "TIME", value_parser = |text: &str| parse_time(text, &TimeZone::system()))]
    to_time: Option<Zoned>,
    /// Recover up to the latest restore point with this name.
    #[arg(long, group = "target", value_name = "NAME")]
    to_name: Option<String>,
    /// Recover the WAL records that begin before this position.
    #[arg(long, group = "target", value_name = "LSN", value_parser = |text: &str| text.parse::<Lsn>().map_err(|_| "must be a WAL position, such as 0/3000148"))]
    to_lsn: Option<Lsn>,
    /// Follow the history of this timeline [default: the one that was current at the target].
    #[arg(long, requires = "target", value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    timeline: Option<u32>,
}

/// A local time that daylight saving time skips or repeats is refused.
fn parse_time(text: &str, local: &TimeZone) -> Result<Zoned, String> {
    let text = text.trim();
    let text = text
        .strip_suffix(" UTC")
        .map_or_else(|| text.to_owned(), |it| format!("{it}Z"));
    if let Ok(time) = text.parse::<Timestamp>() {
        let offset = Pieces::parse(&text)
            .ok()
            .and_then(|it| it.to_numeric_offset());
        return Ok(time.to_zoned(offset.map_or(TimeZone::UTC, TimeZone::fixed)));
    }
    let civil = text
        .parse::<DateTime>()
        .ok()
        .filter(|_| text.contains(':') && !text.contains('['));
    let civil = civil.ok_or("must be a date and a time, such as \"2030-01-01 12:00:00+01\"")?;
    let zoned = local.to_ambiguous_zoned(civil).unambiguous();
    zoned.map_err(|_| {
        "is skipped or repeated by daylight saving time; hint: add an offset, such as +01"
            .to_owned()
    })
}

impl TargetArguments {
    pub fn is_given(&self) -> bool {
        self.target().end != RecoveryEnd::Latest
    }

    pub fn target(&self) -> RestoreTarget {
        let time = self
            .to_time
            .as_ref()
            .map(|it| RecoveryEnd::Time(it.timestamp().as_microsecond()));
        let end = time
            .or(self.to_name.clone().map(RecoveryEnd::Name))
            .or(self.to_lsn.map(RecoveryEnd::Lsn));
        RestoreTarget {
            end: end.unwrap_or_default(),
            timeline: self.timeline.map(Timeline),
        }
    }

    /// The fields of `POST /restore`, which are also the keys of `bootstrap.from_backup`.
    pub fn fields(&self) -> Map<String, Value> {
        let fields = [
            (
                "to_time",
                json!(self.to_time.as_ref().map(|it| it.timestamp().to_string())),
            ),
            ("to_name", json!(self.to_name)),
            ("to_lsn", json!(self.to_lsn.map(|it| it.to_string()))),
            ("timeline", json!(self.timeline)),
        ];
        fields
            .into_iter()
            .filter(|(_, value)| !value.is_null())
            .map(|(key, value)| (key.to_owned(), value))
            .collect()
    }

    /// The zone in which other times are shown.
    pub fn time_zone(&self) -> TimeZone {
        self.to_time
            .as_ref()
            .map_or_else(TimeZone::system, |it| it.time_zone().clone())
    }

    /// The target time, with the zone that applies to it.
    pub fn time_text(&self) -> Option<String> {
        let time = self.to_time.as_ref()?;
        let zone = time
            .time_zone()
            .iana_name()
            .map(|it| format!(" ({it})"))
            .unwrap_or_default();
        Some(format!(
            "{}{zone}",
            time.strftime("%Y-%m-%d %H:%M:%S%.f%:z")
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_without_an_offset_must_be_unambiguous_in_the_local_zone() {
        let berlin = TimeZone::get("Europe/Berlin").unwrap();
        let parsed = |text| {
            parse_time(text, &berlin)
                .ok()
                .map(|it| it.timestamp().to_string())
        };
        for text in [
            "2030-07-01 14:00",
            "2030-07-01 12:00:00+00",
            "2030-07-01T12:00:00Z",
            "2030-07-01 12:00:00 UTC",
        ] {
            assert_eq!(
                parsed(text).as_deref(),
                Some("2030-07-01T12:00:00Z"),
                "{text}"
            );
        }
        for text in [
            "2030-07-01",
            "2030-10-27 02:30",
            "2030-03-31 02:30",
            "2030-07-01 12:00[UTC]",
            "yesterday",
        ] {
            assert_eq!(parsed(text), None, "{text}");
        }
    }
}
