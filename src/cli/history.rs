//! `history`: prints the history of timelines, one row for each leader change.

use super::console::{Outcome, Verdict};
use super::list::Format;
use super::python_json;
use super::session::Session;
use super::table::{Align, Column, Table, plain};
use clap::Args;
use pgherd_node_config::yaml_text;
use pgherd_types::{FailoverSummary, HistoryRow};
use serde_json::{Map, Value, json};

#[derive(Args)]
pub struct HistoryArguments {
    /// Name of the cluster [default: the cluster of the configuration file].
    #[arg(value_name = "CLUSTER")]
    cluster: Option<String>,
    /// Output format.
    #[arg(short, long, value_enum, default_value = "pretty")]
    format: Format,
    /// Also show the cause, duration and WAL loss of recent failovers.
    #[arg(short, long)]
    extended: bool,
}

const COLUMNS: [(&str, Align); 5] = [
    ("TL", Align::Right),
    ("LSN", Align::Right),
    ("Reason", Align::Left),
    ("Timestamp", Align::Left),
    ("New Leader", Align::Left),
];

type Cell = fn(&FailoverSummary) -> Value;

/// The columns that `--extended` adds, each with its field of the failover summary.
const EXTENDED: [(&str, Align, Cell); 8] = [
    ("Old Leader", Align::Left, |it| json!(it.former)),
    ("Cause", Align::Left, |it| json!(it.cause)),
    ("Detection ms", Align::Right, |it| json!(it.detection_ms)),
    ("Election ms", Align::Right, |it| json!(it.election_ms)),
    ("Promotion ms", Align::Right, |it| json!(it.promotion_ms)),
    ("Total ms", Align::Right, |it| json!(it.total_ms())),
    ("WAL Loss", Align::Left, |it| json!(it.wal_loss)),
    ("Lost Bytes", Align::Right, |it| json!(it.lost_bytes)),
];

pub async fn history(session: &Session<'_>, arguments: &HistoryArguments) -> Outcome {
    let cluster = session
        .cluster(&session.scope(arguments.cluster.as_ref())?)
        .await?;
    session.console.print(text(
        cluster.history.as_deref().unwrap_or_default(),
        arguments.extended.then_some(&cluster.failovers),
        arguments.format,
    ))?;
    Ok(Verdict::Done)
}

fn text(history: &[HistoryRow], summaries: Option<&[FailoverSummary]>, format: Format) -> String {
    let mut columns = COLUMNS.to_vec();
    let mut rows: Vec<_> = history.iter().map(|row| cells(row).to_vec()).collect();
    if let Some(summaries) = summaries {
        columns.extend(EXTENDED.map(|(header, align, _)| (header, align)));
        for (index, row) in rows.iter_mut().enumerate() {
            let summary = summary_of(&history[index], history.get(index + 1), summaries);
            row.extend(EXTENDED.map(|(_, _, cell)| summary.map_or(Value::Null, cell)));
        }
    }
    let headers: Vec<_> = columns.iter().map(|(header, _)| *header).collect();
    let texts = || {
        rows.iter()
            .map(|row| row.iter().map(plain).collect::<Vec<_>>())
    };
    match format {
        Format::Pretty => {
            let columns = columns
                .iter()
                .map(|(header, align)| Column {
                    header,
                    align: *align,
                })
                .collect();
            Table {
                title: String::new(),
                columns,
                rows: texts().collect(),
            }
            .to_string()
        }
        Format::Tsv => {
            let header = headers.join("\t");
            [header]
                .into_iter()
                .chain(texts().map(|row| row.join("\t")))
                .collect::<Vec<_>>()
                .join("\n")
        }
        Format::Json => python_json::line(&objects(&headers, &rows)),
        Format::Yaml => yaml_text::block(&objects(&headers, &rows))
            .trim_end()
            .to_owned(),
    }
}

/// A row names the timeline that ended and a summary the one that began. Promotions can skip
/// timeline IDs.
fn summary_of<'a>(
    row: &HistoryRow,
    next: Option<&HistoryRow>,
    summaries: &'a [FailoverSummary],
) -> Option<&'a FailoverSummary> {
    summaries.iter().rfind(|summary| match next {
        Some(next) => summary.timeline == next.timeline,
        None => {
            summary.timeline > row.timeline
                && row.new_leader.as_deref() == Some(summary.leader.as_str())
        }
    })
}

/// The LSN is in bytes. Unknown values are empty strings.
fn cells(row: &HistoryRow) -> [Value; 5] {
    let text = |text: &Option<String>| json!(text.as_deref().unwrap_or_default());
    [
        json!(row.timeline.0),
        json!(row.switch_lsn.0),
        json!(row.reason),
        text(&row.at),
        text(&row.new_leader),
    ]
}

fn objects(headers: &[&str], rows: &[Vec<Value>]) -> Value {
    let object = |row: &Vec<Value>| {
        let pairs = headers
            .iter()
            .zip(row)
            .map(|(header, value)| ((*header).to_owned(), value.clone()));
        Value::Object(Map::from_iter(pairs))
    };
    rows.iter().map(object).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_types::{Lsn, Timeline};

    #[test]
    fn history_is_printed_in_every_format() {
        let row = |timeline, lsn, at: Option<&str>, leader: Option<&str>| HistoryRow {
            timeline: Timeline(timeline),
            switch_lsn: Lsn(lsn),
            reason: "no recovery target specified".into(),
            at: at.map(str::to_owned),
            new_leader: leader.map(str::to_owned),
        };
        let rows = [
            row(
                1,
                25_623_960,
                Some("2026-11-21T22:00:00+00:00"),
                Some("pg2"),
            ),
            row(2, 7, None, None),
        ];
        let pretty = "\
+----+----------+------------------------------+---------------------------+------------+
| TL |      LSN | Reason                       | Timestamp                 | New Leader |
+----+----------+------------------------------+---------------------------+------------+
|  1 | 25623960 | no recovery target specified | 2026-11-21T22:00:00+00:00 | pg2        |
|  2 |        7 | no recovery target specified |                           |            |
+----+----------+------------------------------+---------------------------+------------+";
        assert_eq!(text(&rows, None, Format::Pretty), pretty);
        let json = r#"[{"TL": 2, "LSN": 7, "Reason": "no recovery target specified", "Timestamp": "", "New Leader": ""}]"#;
        assert_eq!(text(&rows[1..], None, Format::Json), json);
        let tsv = "TL\tLSN\tReason\tTimestamp\tNew Leader\n2\t7\tno recovery target specified\t\t";
        assert_eq!(text(&rows[1..], None, Format::Tsv), tsv);
        let yaml = "- LSN: 7\n  New Leader: ''\n  Reason: no recovery target specified\n  TL: 2\n  Timestamp: ''";
        assert_eq!(text(&rows[1..], None, Format::Yaml), yaml);
        assert_eq!(text(&[], None, Format::Json), "[]");

        let summary = json!({"at": 0, "former": "pg1", "leader": "pg2", "timeline": 2,
            "cause": "lease_expired", "detection_ms": 30000, "election_ms": 20,
            "promotion_ms": 300, "wal_loss": "certain", "lost_bytes": 64});
        let summaries = [serde_json::from_value(summary).unwrap()];
        let extended = text(&rows, Some(&summaries), Format::Tsv);
        let lines: Vec<_> = extended.lines().collect();
        let added = "\tpg2\tpg1\tlease_expired\t30000\t20\t300\t30320\tcertain\t64";
        assert!(lines[1].ends_with(added), "{extended}");
        assert!(lines[2].ends_with(&"\t".repeat(10)), "{extended}");
    }
}
