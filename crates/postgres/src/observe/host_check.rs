//! Checks that this host can serve every database.
//!
//! One pass has a time budget, so that many databases stay cheap. It first visits one database for
//! each distinct need, which finds any change of the host. The remaining time finds new needs:
//! first in the databases whose files have changed, then in those that were visited longest ago.

mod altered;
mod database;
pub(super) mod passive;
mod profile;

use crate::conditions::{HOST_UNFIT, PRIMARY_HOST_UNFIT};
use crate::config_files::cache_file;
use crate::server::Postgres;
use crate::server::session::{self, DATABASES, STATEMENT_TIMEOUT, Session};
use crate::settings::options::PostgresOptions;
use crate::settings::results;
use crate::settings::server_config::ServerConfig;
use database::{Defect, NEEDS, Need, OWN_LIBRARIES, Scan};
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use pgherd_conditions::Finding;
use pgherd_postmaster::find_postmaster;
use pgherd_process::runs_replaced_binary;
use pgherd_process::task::spawn_blocking;
use pgherd_sql_client::connection::Address;
use pgherd_sql_client::error::SqlError;
use pgherd_types::{Error, HostReport, err};
use profile::Profile;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};

/// A complete check spends most of its time waiting for new backends. More sessions could exhaust
/// the connections that are reserved for superusers.
const COMPLETE_CHECK_SESSIONS: usize = 3;

/// How many of the databases a check visits.
#[derive(Clone, Copy)]
pub enum Extent<'a> {
    /// As many as this time allows.
    Within(Duration),
    /// All of them, unless the server stops responding. The function receives the number of visited
    /// databases, and their total.
    Complete(&'a dyn Fn(usize, usize)),
}

impl Extent<'_> {
    pub(super) const fn budget(self) -> Option<Duration> {
        match self {
            Self::Within(budget) => Some(budget),
            Self::Complete(_) => None,
        }
    }
}

#[derive(Debug, Default)]
pub struct HostCheck {
    databases: BTreeMap<String, Visit>,
    /// The last complete result for PostgreSQL's own libraries, which all databases share.
    own_libraries: Scan,
    profile: Profile,
    crashes: Mutex<BTreeMap<Need, u32>>,
    /// The number of reloads, and the modification times of the watched files.
    stamp: (u64, Vec<Option<SystemTime>>),
}

#[derive(Debug, Default)]
struct Visit {
    at: Option<Instant>,
    directory: PathBuf,
    /// The last modification of the database's directory or dependencies.
    modified_at: Option<SystemTime>,
    /// There was a modification after the last visit.
    has_changed: bool,
    /// The last complete result.
    scan: Scan,
    failure: Option<SqlError>,
}

impl Visit {
    async fn record(&mut self, result: Result<Scan, SqlError>) {
        // The first session since the server's start has written `pg_internal.init`.
        let directory = self.directory.clone();
        self.modified_at = spawn_blocking(move || modified_at(&directory))
            .await
            .unwrap_or_default();
        // After the last await, so that a canceled visit does not count.
        (self.at, self.failure) = (Some(Instant::now()), None);
        match result {
            Ok(scan) => (self.scan, self.has_changed) = (scan, false),
            Err(cause) => self.failure = Some(cause),
        }
    }
}

#[derive(Debug, Default)]
pub struct HostResult {
    pub report: HostReport,
    pub findings: Vec<Finding>,
    /// Why databases could not be checked.
    pub failures: Vec<Error>,
}

/// Runs the agent's check in another process, which needs no running agent.
pub async fn check_host(
    options: &PostgresOptions,
    extent: Extent<'_>,
) -> Result<HostResult, SqlError> {
    let config = cache_file::cached_config(options);
    HostCheck::default().run(options, &config, extent).await
}

/// Adds the unlogged tables of each database to `found`, the most recently modified database first.
pub async fn find_unlogged_tables(
    options: &PostgresOptions,
    found: &mut Vec<String>,
) -> Result<(), SqlError> {
    let config = cache_file::cached_config(options);
    let address = session::address(options, &config, options.use_unix_socket);
    let session = Session::open(options, &address, STATEMENT_TIMEOUT).await?;
    let mut all = databases(&session, options).await?;
    all.sort_by_key(|(.., modified_at)| Reverse(*modified_at));
    for (name, ..) in all {
        if let Ok(session) = Session::open_in(&name, options, &address, STATEMENT_TIMEOUT).await {
            found.extend(
                session
                    .column(database::UNLOGGED_TABLES)
                    .await
                    .unwrap_or_default(),
            );
        }
    }
    Ok(())
}

impl HostCheck {
    /// Whether a package or the configuration may have changed since the last call.
    pub async fn has_host_changed(&mut self, server: &Postgres) -> bool {
        let paths = self.profile.watched.clone();
        let read = move || {
            paths
                .iter()
                .map(|it| it.metadata().ok()?.modified().ok())
                .collect()
        };
        let stamp = (
            server.findings.reloads.load(Ordering::Relaxed),
            spawn_blocking(read).await.unwrap_or_default(),
        );
        if stamp.1 != self.stamp.1 {
            self.crashes.get_mut().clear();
        }
        std::mem::replace(&mut self.stamp, stamp) != self.stamp
    }

    pub async fn pass(
        &mut self,
        server: &Postgres,
        budget: Duration,
    ) -> Result<HostResult, SqlError> {
        self.run(&server.current(), &server.config(), Extent::Within(budget))
            .await
    }

    async fn run(
        &mut self,
        options: &PostgresOptions,
        config: &ServerConfig,
        extent: Extent<'_>,
    ) -> Result<HostResult, SqlError> {
        let address = session::address(options, config, options.use_unix_socket);
        let session = Session::open(options, &address, STATEMENT_TIMEOUT).await?;
        self.profile.update(&session, options).await?;
        let is_standby = session.column("SELECT pg_is_in_recovery()").await? == ["t"];
        let altered = altered::read(&session, options, config).await?;
        let server = (options, &address);
        let own = database::scan(&options.database, OWN_LIBRARIES, server, &self.crashes).await;
        let failure = own.map(|scan| self.own_libraries = scan).err();
        let databases = databases(&session, options).await?;
        let mut known = std::mem::take(&mut self.databases);
        for (name, directory, modified_at) in databases {
            let mut visit = known.remove(&name).unwrap_or_default();
            visit.has_changed |= visit.at.is_none() || visit.modified_at != modified_at;
            (visit.directory, visit.modified_at) = (directory, modified_at);
            self.databases.insert(name, visit);
        }
        let start = Instant::now();
        // The first group has half of the time.
        for (names, divisor) in self.order().into_iter().zip([2, 1]) {
            let deadline = extent.budget().map(|budget| start + budget / divisor);
            self.visit(&names, NEEDS, &session, server, extent, deadline)
                .await?;
        }
        let mut result = self.result(config, is_standby, restart_hint(options).await.as_deref());
        let failure = failure.map(|cause| err!("PostgreSQL's own libraries", source = cause));
        result.failures.extend(failure);
        result.findings.extend(altered.findings);
        result.report.altered = altered.published;
        Ok(result)
    }

    /// Each visit has its own timeout, and none begins after `deadline`. Fails if the server no
    /// longer responds on `session`.
    async fn visit(
        &mut self,
        names: &[String],
        needs: &str,
        session: &Session,
        server: (&PostgresOptions, &Address),
        extent: Extent<'_>,
        deadline: Option<Instant>,
    ) -> Result<(), SqlError> {
        let (sessions, progress): (_, &dyn Fn(usize, usize)) = match extent {
            Extent::Within(_) => (1, &|_, _| ()),
            Extent::Complete(progress) => (COMPLETE_CHECK_SESSIONS, progress),
        };
        let crashes = &self.crashes;
        let scan = async |name: String| {
            let mut result = database::scan(&name, needs, server, crashes).await;
            // An object that is dropped concurrently fails only once.
            if (result.as_ref()).is_ok_and(|scan| scan.defects().next().is_some()) {
                result = database::scan(&name, needs, server, crashes).await;
            }
            (name, result)
        };
        let has_time = |_: &String| deadline.is_none_or(|it| Instant::now() < it);
        let scans = names.iter().cloned().take_while(has_time).map(&scan);
        let mut scans = stream::iter(scans).buffer_unordered(sessions).enumerate();
        while let Some((index, (name, result))) = scans.next().await {
            if result.is_err() {
                // A shutdown or a restart interrupts the pass, and says nothing about this database.
                session.column("SELECT 1").await?;
            }
            self.databases.entry(name).or_default().record(result).await;
            progress(index + 1, names.len());
        }
        Ok(())
    }

    /// The databases that have a defect or represent a need, and the others.
    fn order(&self) -> [Vec<String>; 2] {
        let mut all = Vec::from_iter(&self.databases);
        all.sort_by_key(|(_, visit)| (!visit.has_changed, visit.at, Reverse(visit.modified_at)));
        let (mut covered, mut first, mut others) = (BTreeSet::new(), Vec::new(), Vec::new());
        for (name, Visit { scan, .. }) in all {
            let before = covered.len();
            covered.extend(scan.needs.keys());
            match covered.len() > before || scan.needs.values().any(Option::is_some) {
                true => first.push(name.clone()),
                false => others.push(name.clone()),
            }
        }
        [first, others]
    }

    fn result(
        &self,
        config: &ServerConfig,
        is_standby: bool,
        restart_hint: Option<&str>,
    ) -> HostResult {
        let kind = if is_standby {
            &HOST_UNFIT
        } else {
            &PRIMARY_HOST_UNFIT
        };
        let (mut findings, mut failures) = (Vec::new(), Vec::new());
        let (mut defects, mut unlogged_tables) = (BTreeSet::new(), Vec::new());
        let error_of = |[kind, ..]: &Need, defect: &Defect| match restart_hint {
            Some(hint) if kind == "library" => defect.error.clone().without_hint().with_hint(hint),
            _ => defect.error.clone(),
        };
        for (need, defect) in self.own_libraries.defects() {
            findings.push(Finding::new(kind, &defect.name, error_of(need, defect)));
            defects.insert(defect.name.clone());
        }
        for parameter in &self.profile.rejected {
            let name = format!("setting {parameter}");
            let error = err!("this host rejects the configured value of {parameter}");
            findings.push(Finding::new(
                kind,
                &name,
                error.with_hint(results::hint(parameter)),
            ));
            defects.insert(name);
        }
        for (database, Visit { scan, failure, .. }) in &self.databases {
            for (need, defect) in scan.defects() {
                let error = err!("database {database}", source = error_of(need, defect));
                findings.push(Finding::new(
                    kind,
                    &format!("{database} {}", defect.name),
                    error,
                ));
                defects.insert(defect.name.clone());
            }
            failures.extend(
                failure
                    .iter()
                    .map(|it| err!("database {database}", source = it)),
            );
            unlogged_tables.extend_from_slice(&scan.unlogged_tables);
        }
        if let Some(omitted @ 1..) = unlogged_tables.len().checked_sub(HostReport::ITEMS_MAX) {
            unlogged_tables.truncate(HostReport::ITEMS_MAX);
            unlogged_tables.push(format!("and {omitted} more"));
        }
        let mut parameters = self.profile.parameters.clone();
        // A value that depends on the role is an intended difference.
        for by_role in config.overlays.values().flat_map(|it| &it.parameters) {
            parameters.retain(|name, _| !by_role.contains_key(name));
        }
        HostResult {
            report: HostReport {
                defects: defects.into_iter().take(HostReport::ITEMS_MAX).collect(),
                parameters,
                altered: None,
                certificate_names: self.profile.certificate_names.clone(),
                unlogged_tables,
                checked_for: None,
                is_incomplete: self.databases.values().any(|it| it.at.is_none()),
                unchecked_databases: self.databases.values().filter(|it| it.has_changed).count(),
            },
            findings,
            failures,
        }
    }
}

/// The remedy for an unusable library, if the server is older than the installed packages.
async fn restart_hint(options: &PostgresOptions) -> Option<String> {
    let data_dir = options.data_dir.clone();
    let is_outdated = move || find_postmaster(&data_dir).filter(|it| runs_replaced_binary(it.pid));
    spawn_blocking(is_outdated).await.ok()??;
    Some(format!(
        "a package upgrade has replaced the binaries of the running server; run pgherd restart {} \
         --rolling",
        pgherd_types::shell_word(&options.scope)
    ))
}

/// The databases, their directories, and when each was last modified.
async fn databases(
    session: &Session,
    options: &PostgresOptions,
) -> Result<Vec<(String, PathBuf, Option<SystemTime>)>, SqlError> {
    let rows = session.rows(DATABASES, STATEMENT_TIMEOUT).await?;
    let base = options.data_dir.join("base");
    let read = move || {
        let all = rows.iter().filter_map(|it| it.get(0).zip(it.get(1)));
        Vec::from_iter(all.map(|(name, oid)| {
            (
                name.to_owned(),
                base.join(oid),
                modified_at(&base.join(oid)),
            )
        }))
    };
    spawn_blocking(read).await.map_err(SqlError::Unreachable)
}

/// A new table or index changes the directory at once. Any other object changes `pg_depend` (2608)
/// by the next checkpoint, or as soon as that catalog grows.
fn modified_at(database: &Path) -> Option<SystemTime> {
    let time = |file| database.join(file).metadata().ok()?.modified().ok();
    time(".").max(time("2608"))
}
