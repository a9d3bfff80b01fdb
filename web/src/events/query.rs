//! Query parameters of `GET /events`.

use crate::query::Parameters;
use pgherd_messages::events::{Event, EventId, Kinds};
use pgherd_types::{Result, bail};

/// The default and the maximum of `limit`.
const LIMIT: usize = 100;
const LIMIT_MAX: usize = 1000;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Query {
    pub limit: usize,
    /// Only events after this one. `None`: the newest events, or for a stream only new ones.
    pub since: Option<EventId>,
    kinds: Kinds,
}

impl Query {
    /// Reads the query string. A client that reconnects sends the last event in the header
    /// `Last-Event-ID`.
    pub fn read(query: &str, last_id: Option<&str>) -> Result<Self> {
        let parameters = Parameters::parse(query)?;
        let limit = match parameters
            .get("limit")
            .map(|text| (text, text.parse::<usize>()))
        {
            None => LIMIT,
            Some((_, Ok(limit))) if (1..=LIMIT_MAX).contains(&limit) => limit,
            Some((text, _)) => {
                bail!("limit={text}: must be a number from 1 to {LIMIT_MAX}");
            }
        };
        let since = last_id
            .filter(|id| !id.is_empty())
            .or(parameters.get("since"));
        Ok(Self {
            limit,
            since: since.map(str::parse).transpose()?,
            kinds: kinds(parameters.get("type"))?,
        })
    }

    pub fn wants(&self, event: &Event) -> bool {
        self.kinds.include(&event.kind)
    }
}

fn kinds(text: Option<&str>) -> Result<Kinds> {
    Kinds::read(text.into_iter().flat_map(|text| text.split(',')))
        .map_err(|what| what.reword(|what| format!("type={what}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wants(query: &str, kind: &str) -> bool {
        let event = Event {
            id: EventId::default(),
            kind: kind.into(),
            text: String::new(),
        };
        Query::read(query, None).unwrap().wants(&event)
    }

    #[test]
    fn kinds_are_whole_words() {
        for (query, kind, wanted) in [
            ("", "pgherd.leader.lost", true),
            ("type=leader", "pgherd.leader.lost", true),
            ("type=pgherd.leader.lost", "pgherd.leader.lost", true),
            ("type=sync,leader.lost", "pgherd.leader.lost", true),
            ("type=lead", "pgherd.leader.lost", false),
            ("type=leader.elected", "pgherd.leader.lost", false),
        ] {
            assert_eq!(wants(query, kind), wanted, "{query} {kind}");
        }
    }

    #[test]
    fn invalid_parameters_are_rejected() {
        for bad in [
            "limit=0",
            "limit=1001",
            "limit=x",
            "limit=-1",
            "since=x",
            "since=3",
            "type=A",
            "type=a,,b",
            "type=%00",
        ] {
            assert!(Query::read(bad, None).is_err(), "{bad}");
        }
        assert!(Query::read("", Some("rubbish")).is_err());
        let query = Query::read("since=1.2&limit=7", Some("1.5")).unwrap();
        assert_eq!(
            (query.since.unwrap().seq, query.limit),
            (5, 7),
            "Last-Event-ID takes precedence"
        );
        assert_eq!(
            Query::read("since=&limit=", Some("")).unwrap(),
            Query::read("", None).unwrap()
        );
    }
}
