//! The options that state where a recovery ends.

use clap::{ArgGroup, Args};
use jiff::civil::DateTime;
use jiff::fmt::temporal::Pieces;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use pgherd_types::{Error, Lsn, RecoveryEnd, RestoreTarget, Result, Timeline, bail, err};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

#[derive(Args)]
#[command(group = ArgGroup::new("target"))]
pub struct TargetArguments {
    /// Recover the commits up to this time. Without an offset, it is in this machine's time zone.
    #[arg(long, group = "target", value_name = "TIME", value_parser = |text: &str| parse_time(text, &TimeZone::system()))]
    to_time: Option<ZonedDateTime>,
    /// Recover up to the latest restore point with this name.
    #[arg(long, group = "target", value_name = "NAME")]
    to_name: Option<String>,
    /// Recover the WAL records that begin before this position.
    #[arg(long, group = "target", value_name = "LSN", value_parser = |text: &str| text.parse::<Lsn>().map_err(|_| "must be a WAL position, such as 0/3000148"))]
    to_lsn: Option<Lsn>,
    /// Recover all WAL, for example after the data files were damaged.
    #[arg(long, group = "target")]
    pub to_latest: bool,
    /// Follow the history of this timeline [default: the one that was current at the target].
    #[arg(long, requires = "target", value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    timeline: Option<u32>,
}

/// A local time that daylight saving time skips or repeats is refused.
fn parse_time(text: &str, local: &TimeZone) -> Result<ZonedDateTime> {
    let text = text.trim();
    let is_abbreviation = |word: &str| word.bytes().all(|it| it.is_ascii_alphabetic());
    // PostgreSQL's log puts a space before the zone.
    let text = match text.rsplit_once(' ') {
        Some((time, "UTC" | "GMT" | "Z")) => format!("{time}Z"),
        Some((time, zone)) if zone.starts_with(['+', '-']) => format!("{time}{zone}"),
        Some((time, zone)) if is_abbreviation(zone) => {
            return with_abbreviation(civil_time(time)?, zone, local);
        }
        _ => text.to_owned(),
    };
    if let Ok(time) = text.parse::<Timestamp>() {
        let offset = Pieces::parse(&text)
            .ok()
            .and_then(|it| it.to_numeric_offset());
        return Ok(time.to_zoned_datetime(offset.map_or(TimeZone::UTC, TimeZone::fixed)));
    }
    let zoned = local
        .to_ambiguous_zoned_datetime(civil_time(&text)?)
        .unambiguous();
    zoned.map_err(|_| {
        err!(
            "is skipped or repeated by daylight saving time",
            hint = "add an offset, such as +01"
        )
    })
}

fn civil_time(text: &str) -> Result<DateTime, &'static str> {
    let has_zone = |it: Pieces<'_>| it.offset().is_some() || it.time_zone_annotation().is_some();
    let is_civil = text.contains(':') && !Pieces::parse(text).is_ok_and(has_zone);
    let time = text.parse().ok().filter(|_| is_civil);
    time.ok_or("must be a date and a time, such as \"2030-01-01 12:00:00+01\"")
}

/// The local zone decides if it uses the abbreviation. Otherwise all zones that use it at that time
/// must agree, which `CST` and `IST` do not.
fn with_abbreviation(time: DateTime, name: &str, local: &TimeZone) -> Result<ZonedDateTime> {
    let offset_in = |zone: TimeZone| {
        let meanings = zone.to_ambiguous_timestamp(time);
        let instants = [meanings.earlier(), meanings.later()];
        let mut found = instants
            .into_iter()
            .flatten()
            .map(|it| zone.to_offset_info(it));
        found.find_map(|it| {
            it.abbreviation()
                .eq_ignore_ascii_case(name)
                .then(|| it.offset())
        })
    };
    let zones = jiff::tz::db().available();
    let offsets: BTreeSet<_> = match offset_in(local.clone()) {
        Some(offset) => [offset].into(),
        None => zones
            .filter_map(|it| offset_in(TimeZone::get(it.as_str()).ok()?))
            .collect(),
    };
    match Vec::from_iter(offsets).as_slice() {
        [offset] => time
            .to_zoned_datetime(TimeZone::fixed(*offset))
            .map_err(Error::new),
        [] => bail!(
            "no time zone uses {name} at that time",
            hint = "replace it with an offset, such as +01"
        ),
        several => {
            let offsets: Vec<_> = several.iter().map(ToString::to_string).collect();
            bail!(
                "{name} is ambiguous",
                hint = "replace it with {}",
                offsets.join(" or ")
            )
        }
    }
}

impl TargetArguments {
    pub fn is_given(&self) -> bool {
        self.to_latest || self.target().end != RecoveryEnd::Latest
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
            "2030-07-01 12:00:00.000 GMT",
            "2030-07-01 13:00:00.000 CET",
            "2030-07-01 14:00:00.000 CEST",
            "2030-07-01 07:00:00.000 EST",
            "2030-07-01 09:00:00.000 -03",
            "2030-07-01 17:45:00.000 +0545",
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
            "2030-07-01 12:00 IST",
            "2030-07-01 12:00 XYZ",
            "2030-07-01 12:00+05 CET",
        ] {
            assert_eq!(parsed(text), None, "{text}");
        }
    }
}
