//! `release-copy`: enables what a cluster that was created from a backup has started without.
//!
//! Every step changes only what is still disabled, so the command can be repeated after a failure.

use super::console::{Outcome, Stop, Verdict};
use super::session::Session;
use super::sql_login::{self, Login};
use clap::Args;
use pgherd_api_client::printable;
use pgherd_node_config::NodeSettings;
use pgherd_postgres::{
    Disabled, DisabledSubscription, preloaded_libraries, sql_identifier, sql_literal,
};
use pgherd_types::{Cluster, Member, bail, err};
use serde_json::json;
use std::collections::BTreeSet;

#[derive(Args)]
pub struct ReleaseArguments {
    /// Name of the cluster [default: the cluster of the configuration file].
    #[arg(value_name = "CLUSTER")]
    cluster: Option<String>,
    /// Enable the subscriptions although their tables lack the changes after the recovery target.
    #[arg(long)]
    accept_missing_rows: bool,
    /// Do not prompt for confirmation.
    #[arg(long)]
    force: bool,
}

struct Release<'a> {
    session: &'a Session<'a>,
    cluster: &'a Cluster,
    primary: &'a Member,
    local: Option<NodeSettings>,
}

enum Step<'a> {
    Sql {
        member: &'a Member,
        database: Option<&'a String>,
        statement: String,
    },
    /// Sets a parameter in the dynamic configuration.
    Configure { parameter: &'a str, value: String },
}

impl std::fmt::Display for Step<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Sql {
                member,
                database,
                statement,
            } => {
                let place = database.map(|it| format!(", database {it}"));
                write!(
                    f,
                    "{}{}: {statement}",
                    member.name,
                    place.unwrap_or_default()
                )
            }
            Self::Configure { parameter, value } => {
                write!(f, "dynamic configuration: {parameter} = {value}")
            }
        }
    }
}

pub async fn run(session: &Session<'_>, arguments: &ReleaseArguments) -> Outcome {
    let scope = session.scope(arguments.cluster.as_ref())?;
    let cluster = &session.cluster(&scope).await?;
    let Some(primary) = cluster.running_primary() else {
        bail!(
            "the cluster has no running primary",
            hint = "see pgherd status"
        );
    };
    let release = Release {
        session,
        cluster,
        primary,
        local: session.local_member(&scope),
    };
    let (disabled, mut steps) = (release.disabled().await?, Vec::new());
    for (parameter, removed) in &disabled.libraries {
        steps.extend(release.preload(parameter, removed).await?);
    }
    let library_steps = steps.len();
    for subscription in &disabled.subscriptions {
        steps.extend(release.subscribe(subscription).await?);
    }
    if steps.is_empty() {
        session
            .console
            .print("Nothing is disabled in this cluster.")?;
        return Ok(Verdict::Done);
    }
    for step in &steps {
        session.console.print(printable(step))?;
    }
    if steps.len() > library_steps && !arguments.accept_missing_rows {
        bail!(
            "the subscribed tables lack the changes after the recovery target, because a publisher does not send confirmed changes again",
            hint = "drop the subscriptions and create them again, or add --accept-missing-rows and compare the tables with the publisher"
        );
    }
    let question = "This cluster will act in place of its source. Is the source gone for good?";
    if !arguments.force && !session.console.confirm(question).await? {
        bail!("Aborted the release");
    }
    for step in &steps {
        release.apply(step).await?;
    }
    session.console.print(match library_steps > 0 {
        true => "The copy is released. To load the libraries, run pgherd restart --rolling.",
        false => "The copy is released.",
    })?;
    Ok(Verdict::Done)
}

impl<'a> Release<'a> {
    /// The first row, without its null values.
    async fn query(
        &self,
        member: &Member,
        database: Option<&String>,
        statement: &str,
    ) -> Result<Vec<String>, Stop> {
        let login = Login {
            database,
            ..Login::default()
        };
        let result = async {
            let connected = sql_login::connect(self.session, member, &login, self.local.as_ref());
            connected.await?.query(statement).await
        };
        let table = result.await.map_err(|cause| {
            err!(
                "could not release the copy on {}: {}",
                member.name,
                printable(&cause),
                hint = "run the command on a member, while PostgreSQL runs on all of them"
            )
        })?;
        let row = table.and_then(|it| it.rows.into_iter().next());
        Ok(row.into_iter().flatten().flatten().collect())
    }

    async fn disabled(&self) -> Result<Disabled, Stop> {
        let file = sql_literal(Disabled::FILE);
        let query = format!("SELECT pg_read_file({file}, 0, (pg_stat_file({file}, true)).size)");
        let Some(text) = self.query(self.primary, None, &query).await?.pop() else {
            return Ok(Disabled::default());
        };
        serde_json::from_str(&text).map_err(|cause| {
            Stop::Error(err!(
                "the file {} in the data directory of {} is invalid: {cause}",
                Disabled::FILE,
                self.primary.name,
                hint = "copy it from another member"
            ))
        })
    }

    /// A value from `ALTER SYSTEM` overrides the dynamic configuration, so it is changed on each member.
    /// The files are read because the running server shows no value that awaits a restart.
    async fn preload(
        &self,
        parameter: &'a str,
        removed: &BTreeSet<String>,
    ) -> Result<Vec<Step<'a>>, Stop> {
        let query = format!(
            "SELECT setting, sourcefile LIKE '%/postgresql.auto.conf' FROM pg_file_settings \
             WHERE lower(name) = {} ORDER BY seqno DESC",
            sql_literal(parameter)
        );
        let (mut steps, mut configured) = (Vec::new(), None);
        for member in self.cluster.members.values() {
            let row = self.query(member, None, &query).await?;
            let present =
                Vec::from_iter(preloaded_libraries(row.first().map_or("", String::as_str)));
            let all_removed = removed.iter().flat_map(|it| preloaded_libraries(it));
            let mut entries = present.clone();
            for entry in all_removed {
                if entries.iter().all(|(_, name)| *name != entry.1) {
                    entries.push(entry);
                }
            }
            if entries == present {
                continue;
            }
            let entries = entries.iter().map(|(entry, _)| *entry);
            if row.get(1).is_some_and(|it| it == "t") {
                let list = Vec::from_iter(entries.map(|it| sql_literal(it.trim_matches('"'))));
                steps.push(Step::Sql {
                    member,
                    database: None,
                    statement: format!(
                        "ALTER SYSTEM SET {} ={}",
                        sql_identifier(parameter),
                        list.join(",")
                    ),
                });
            } else if configured.is_none() || member.name == self.primary.name {
                configured = Some(Vec::from_iter(entries).join(", "));
            }
        }
        steps.extend(configured.map(|value| Step::Configure { parameter, value }));
        Ok(steps)
    }

    /// A subscription that has a slot again, or no longer exists, has been dealt with.
    async fn subscribe(
        &self,
        subscription: &'a DisabledSubscription,
    ) -> Result<Option<Step<'a>>, Stop> {
        let query = format!(
            "SELECT subname FROM pg_subscription JOIN pg_database d ON d.oid = subdbid \
             WHERE subslotname IS NULL AND subname = {} AND datname = {}",
            sql_literal(&subscription.name),
            sql_literal(&subscription.database)
        );
        if self.query(self.primary, None, &query).await?.is_empty() {
            return Ok(None);
        }
        let alter = format!("ALTER SUBSCRIPTION {}", sql_identifier(&subscription.name));
        let mut statement = format!(
            "{alter} SET (slot_name ={})",
            sql_literal(&subscription.slot)
        );
        if subscription.was_enabled {
            statement += &format!("; {alter} ENABLE");
        }
        Ok(Some(Step::Sql {
            member: self.primary,
            database: Some(&subscription.database),
            statement,
        }))
    }

    async fn apply(&self, step: &Step<'_>) -> Result<(), Stop> {
        match step {
            Step::Sql {
                member,
                database,
                statement,
            } => self.query(member, *database, statement).await.map(drop),
            Step::Configure { parameter, value } => {
                let change = json!({"postgresql": {"parameters": {*parameter: value}}});
                let response = self.session.patch_config(self.cluster, &change).await?;
                match response.status {
                    200 => Ok(()),
                    _ => bail!("could not set {parameter}: {}", response.summary()),
                }
            }
        }
    }
}
