//! Filters records by level, with optional overrides per package.

use log::{LevelFilter, Record};

/// Records with this target are CRITICAL, because the crate `log` has no level above error.
pub const CRITICAL: &str = "critical";

/// The levels of Python's `logging`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Level {
    Debug,
    #[default]
    Info,
    Warning,
    Error,
    /// For events that endanger the cluster.
    Critical,
}

impl Level {
    pub fn of(record: &Record) -> Self {
        match record.level() {
            _ if record.target() == CRITICAL => Self::Critical,
            log::Level::Error => Self::Error,
            log::Level::Warn => Self::Warning,
            log::Level::Info => Self::Info,
            log::Level::Debug | log::Level::Trace => Self::Debug,
        }
    }

    /// The level name in Patroni's logs, which log processing tools expect.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Debug => "DEBUG",
            Self::Info => "INFO",
            Self::Warning => "WARNING",
            Self::Error => "ERROR",
            Self::Critical => "CRITICAL",
        }
    }

    const fn filter(self) -> LevelFilter {
        match self {
            Self::Debug => LevelFilter::Debug,
            Self::Info => LevelFilter::Info,
            Self::Warning => LevelFilter::Warn,
            Self::Error | Self::Critical => LevelFilter::Error,
        }
    }
}

/// The keys `log.level` and `log.loggers`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Levels {
    /// For pgherd's own packages. Libraries write only warnings and errors.
    pub level: Level,
    /// Overrides per package, by the name that `%(name)s` shows.
    pub packages: Vec<(String, Level)>,
}

/// Maps the Patroni modules that users list in `loggers` to the corresponding pgherd packages.
const PATRONI_MODULES: [(&str, &str); 8] = [
    ("patroni.postgresql", "pgherd_postgres"),
    ("patroni.postmaster", "pgherd_postgres"),
    ("patroni.api", "pgherd_web"),
    ("patroni.dcs", "pgherd_dcs"),
    ("patroni.ha", "pgherd_actors"),
    ("patroni.watchdog", "pgherd_watchdog"),
    ("patroni.config", "pgherd_config"),
    ("patroni", "pgherd"),
];

/// The name that `%(name)s` shows and `log.loggers` selects. These names are stable, so some differ
/// from the name of their crate.
pub fn logger_name<'a>(record: &Record<'a>) -> &'a str {
    match record.target().split("::").next().unwrap_or_default() {
        "pgherd_agent" | "pgherd_node_config" => "pgherd",
        "pgherd_backup" | "pgherd_upgrade" => "pgherd_postgres",
        "pgherd_conditions" => "pgherd_api",
        "pgherd_managed_store" => "pgherd_store",
        package => package,
    }
}

impl Levels {
    /// Resolves a name in `loggers` to a package.
    pub fn package(name: &str) -> String {
        let is_in = |module: &str| {
            name.strip_prefix(module)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        };
        let package = PATRONI_MODULES.iter().find(|(module, _)| is_in(module));
        package.map_or(name, |(_, package)| package).to_owned()
    }

    /// True if the record is to be written.
    pub fn allow(&self, record: &Record) -> bool {
        Level::of(record) >= self.level_of_package(logger_name(record))
    }

    fn level_of_package(&self, package: &str) -> Level {
        if let Some(level) = self.configured_level(package) {
            return level;
        }
        let is_own_package = package == CRITICAL || package.starts_with("pgherd");
        if is_own_package {
            self.configured_level("pgherd").unwrap_or(self.level)
        } else {
            self.level.max(Level::Warning)
        }
    }

    /// If a package is configured twice, the last entry takes precedence.
    fn configured_level(&self, package: &str) -> Option<Level> {
        self.packages
            .iter()
            .rev()
            .find(|(name, _)| name == package)
            .map(|(_, level)| *level)
    }

    /// The lowest level that any package writes. The crate `log` drops records below it early.
    pub fn lowest(&self) -> LevelFilter {
        let levels = self.packages.iter().map(|(_, level)| *level);
        levels
            .chain([self.level])
            .min()
            .unwrap_or_default()
            .filter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(levels: &Levels, target: &str, level: log::Level) -> bool {
        levels.allow(&Record::builder().target(target).level(level).build())
    }

    #[test]
    fn a_logger_name_does_not_depend_on_the_name_of_the_crate() {
        let levels = Levels {
            level: Level::Info,
            packages: vec![("pgherd_store".to_owned(), Level::Debug)],
        };
        assert!(written(
            &levels,
            "pgherd_managed_store::x",
            log::Level::Debug
        ));
        assert!(!written(&levels, "pgherd_agent::x", log::Level::Debug));
    }

    #[test]
    fn level_names_match_patroni() {
        let named = |level, target| {
            Level::of(&Record::builder().level(level).target(target).build()).name()
        };
        assert_eq!(named(log::Level::Warn, "x"), "WARNING");
        assert_eq!(named(log::Level::Error, CRITICAL), "CRITICAL");
        assert_eq!(named(log::Level::Trace, "x"), "DEBUG");
    }

    #[test]
    fn libraries_log_only_warnings_and_errors() {
        let levels = Levels::default();
        assert!(written(&levels, "pgherd_actors::x", log::Level::Info));
        assert!(!written(&levels, "pgherd_actors::x", log::Level::Debug));
        assert!(!written(&levels, "rustls::server", log::Level::Info));
        assert!(written(&levels, "rustls::server", log::Level::Warn));
        let critical = Levels {
            level: Level::Critical,
            ..levels
        };
        assert!(!written(&critical, "pgherd_actors", log::Level::Error));
        assert!(written(&critical, CRITICAL, log::Level::Error));
    }

    #[test]
    fn level_can_be_overridden_per_package() {
        let named = |name: &str, level| (Levels::package(name), level);
        let packages = vec![
            named("patroni.postgresql.rewind", Level::Debug),
            named("rustls", Level::Info),
        ];
        let levels = Levels {
            level: Level::Warning,
            packages,
        };
        assert!(written(
            &levels,
            "pgherd_postgres::rewind",
            log::Level::Debug
        ));
        assert!(!written(&levels, "pgherd_web::access", log::Level::Info));
        assert!(written(&levels, "rustls::server", log::Level::Info));
        assert_eq!(levels.lowest(), LevelFilter::Debug);
        let quiet = Levels {
            level: Level::Debug,
            packages: vec![named("patroni", Level::Error)],
        };
        assert!(!written(&quiet, "pgherd_web::access", log::Level::Warn));
    }
}
