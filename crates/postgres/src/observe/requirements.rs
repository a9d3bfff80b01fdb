//! Finds the programs, files, libraries and locales that the configuration needs and this host
//! lacks. It needs no running server, and in doubt it reports nothing.
//!
//! A finding names a program, but never its arguments, which may contain secrets.

mod host;
mod shell;

use crate::conditions::{
    BOOTSTRAP_REQUIREMENT_MISSING, PRE_PROMOTE_UNUSABLE, REQUIREMENT_MISSING,
    ROLE_CHANGE_SCRIPT_UNUSABLE, SCRIPT_UNUSABLE,
};
use crate::config_files::{cache_file, users_file};
use crate::data_dir::tool::words;
use crate::settings::libraries::library_names;
use crate::settings::methods::{CloneMethod, clone_methods, is_true};
use crate::settings::options::{PostgresOptions, unquoted};
use crate::settings::paths::uncreatable_reason;
use crate::settings::server_config::ServerConfig;
use host::Host;
use pgherd_conditions::{Finding, FindingSet, Kind};
use pgherd_dynamic_config::{DynamicConfig, Parameters, RoleClass, Scripts};
use pgherd_types::{CallbackAction, Error, err};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

pub static REQUIREMENT_KINDS: [&Kind; 5] = [
    &REQUIREMENT_MISSING,
    &BOOTSTRAP_REQUIREMENT_MISSING,
    &PRE_PROMOTE_UNUSABLE,
    &ROLE_CHANGE_SCRIPT_UNUSABLE,
    &SCRIPT_UNUSABLE,
];

/// The binaries that the agent runs.
const BINARIES: [&str; 7] = [
    "postgres",
    "initdb",
    "pg_basebackup",
    "pg_controldata",
    "pg_receivewal",
    "pg_rewind",
    "pg_waldump",
];

/// `dynamic` defaults to the copy in the data directory, or else to `bootstrap.dcs`. A caller other
/// than the agent passes the agent's `PATH`. Blocks on the file system.
pub fn missing_requirements(
    options: &PostgresOptions,
    dynamic: Option<&DynamicConfig>,
    agent_path: Option<&OsStr>,
) -> Vec<Finding> {
    let dynamic = match dynamic {
        Some(dynamic) => dynamic,
        None => &cache_file::dynamic(options),
    };
    let config = ServerConfig::merge(options, dynamic, &FindingSet::default());
    let mut check = Check {
        options,
        host: Host::new(options, agent_path),
        config_dir: options.config_dir.as_ref().unwrap_or(&options.data_dir),
        has_data: options.data_dir.join("PG_VERSION").exists(),
        found: Vec::new(),
    };
    check.binaries();
    check.scripts(&config.scripts);
    for method in clone_methods(options, dynamic, &FindingSet::default()) {
        if let CloneMethod::Tool(method) = method {
            let user = format!("replica method {}", method.name);
            check.command(&REQUIREMENT_MISSING, &user, &method.command);
        }
    }
    check.bootstrap();
    let inherited = check.included_parameters();
    let altered = users_file::altered_parameters(&options.data_dir);
    for role in RoleClass::ALL {
        let config = config.for_role(role);
        check.access_files(&config);
        check.socket_directories(&config);
        let layers = [
            inherited.clone(),
            config.parameters,
            config.recovery,
            altered.clone(),
        ];
        let parameters: Parameters = layers.into_iter().flatten().collect();
        check.shell_commands(&REQUIREMENT_MISSING, &parameters);
        check.parameter_files(&parameters);
        check.libraries(&parameters);
        for name in ["lc_messages", "lc_monetary", "lc_numeric", "lc_time"] {
            check.locale(&REQUIREMENT_MISSING, name, parameters.get(name));
        }
    }
    check.found
}

struct Check<'a> {
    options: &'a PostgresOptions,
    host: Host<'a>,
    config_dir: &'a Path,
    has_data: bool,
    found: Vec<Finding>,
}

impl Check<'_> {
    /// Uses of the same thing in several roles are one finding.
    fn add(&mut self, kind: &'static Kind, error: Error) {
        let finding = Finding::new(kind, &error.cause(), error);
        if !self.found.contains(&finding) {
            self.found.push(finding);
        }
    }

    fn binaries(&mut self) {
        let is_missing = |name: &&str| {
            let program = self.options.program(name);
            self.host.program_defect(&program).is_some()
        };
        let local_name = |name| self.options.bin_name.get(name).map_or(name, String::as_str);
        let missing = Vec::from_iter(BINARIES.into_iter().filter(is_missing).map(local_name));
        if missing.is_empty() {
            return;
        }
        let directory = self.options.current_bin_dir().unwrap_or("PATH".into());
        let error = err!(
            "PostgreSQL binaries are missing or not executable in {}: {}",
            directory.display(),
            missing.join(", "),
            hint = "install the PostgreSQL server package, and set postgresql.bin_dir to the \
                    directory of its binaries"
        );
        self.add(&REQUIREMENT_MISSING, error);
    }

    fn scripts(&mut self, scripts: &Scripts) {
        for (action, command) in &scripts.callbacks {
            let kind = match action {
                CallbackAction::OnRoleChange => &ROLE_CHANGE_SCRIPT_UNUSABLE,
                _ => &SCRIPT_UNUSABLE,
            };
            self.program(kind, action.as_str(), command);
        }
        self.program(&PRE_PROMOTE_UNUSABLE, "pre_promote", &scripts.pre_promote);
        self.program(&SCRIPT_UNUSABLE, "before_stop", &scripts.before_stop);
        let after_upgrade = &self.options.after_upgrade;
        self.program(&SCRIPT_UNUSABLE, "after_upgrade", after_upgrade);
    }

    fn bootstrap(&mut self) {
        let options = self.options;
        let kind = match self.has_data {
            true => &BOOTSTRAP_REQUIREMENT_MISSING,
            false => &REQUIREMENT_MISSING,
        };
        if let Some(command) = &options.post_bootstrap {
            self.command(kind, "post_bootstrap", command);
        }
        if let Some(method) = &options.bootstrap_tool {
            let user = format!("bootstrap method {}", method.name);
            self.command(kind, &user, &method.command);
            return self.shell_commands(kind, &method.recovery_conf.clone().unwrap_or_default());
        }
        for (name, value) in &options.initdb {
            if name == "locale" || name.starts_with("lc-") {
                self.locale(kind, "bootstrap.initdb", value.as_ref());
            }
        }
    }

    /// The locales and libraries in the user's own file. pgherd may override its other parameters.
    fn included_parameters(&mut self) -> Parameters {
        let mut file = format!("{}.base.conf", self.options.config_base_name);
        if let Some(custom) = &self.options.custom_conf {
            self.file("custom_conf", self.config_dir.join(custom));
            file.clone_from(custom);
        }
        let mut parameters = users_file::parameters_in(&self.config_dir.join(file));
        parameters.retain(|name, _| {
            name.starts_with("lc_")
                || name.ends_with("_libraries")
                || name == "dynamic_library_path"
        });
        parameters
    }

    /// A command line that runs without a shell.
    fn command(&mut self, kind: &'static Kind, user: &str, line: &str) {
        self.program(kind, user, &words(line).unwrap_or_default());
    }

    fn program(&mut self, kind: &'static Kind, user: &str, command: &[String]) {
        let Some(program) = command.first() else {
            return;
        };
        if let Some(defect) = self.host.program_defect(Path::new(program)) {
            // A leading assignment, which may hold a secret, is the program if there is no shell.
            let name = program.split_inclusive('=').next().unwrap_or_default();
            self.add(
                kind,
                err!("{user} needs the program {name}, which {defect}"),
            );
        }
    }

    fn shell_commands(&mut self, kind: &'static Kind, parameters: &Parameters) {
        let archives = (is_on(parameters, "archive_mode")
            || value(parameters, "archive_mode") == Some("always"))
            && value(parameters, "archive_library").is_none();
        for (name, is_used) in [
            ("archive_command", archives),
            ("restore_command", true),
            ("archive_cleanup_command", true),
            ("recovery_end_command", true),
            ("ssl_passphrase_command", is_on(parameters, "ssl")),
        ] {
            let command = value(parameters, name).filter(|_| is_used);
            for program in shell::programs(command.unwrap_or_default()) {
                self.program(kind, name, &[program.to_owned()]);
            }
        }
    }

    fn parameter_files(&mut self, parameters: &Parameters) {
        let (data_dir, ssl) = (self.options.data_dir.as_path(), is_on(parameters, "ssl"));
        for (name, base, is_used) in [
            ("ssl_cert_file", data_dir, ssl),
            ("ssl_key_file", data_dir, ssl),
            ("ssl_ca_file", data_dir, ssl),
            ("ssl_crl_file", data_dir, ssl),
            ("ssl_crl_dir", data_dir, ssl),
            ("ssl_dh_params_file", data_dir, ssl),
            ("krb_server_keyfile", data_dir, true),
            ("hba_file", self.config_dir, true),
            ("ident_file", self.config_dir, true),
            ("include", self.config_dir, true),
            ("include_dir", self.config_dir, true),
        ] {
            if let Some(file) = value(parameters, name).filter(|_| is_used) {
                self.file(name, base.join(file.trim_start_matches("FILE:")));
            }
        }
        // PostgreSQL creates only the last component.
        let logs = value(parameters, "log_directory").map(|it| data_dir.join(it));
        if let Some(logs) = logs.filter(|_| is_on(parameters, "logging_collector"))
            && let Some(parent) = logs.parent().filter(|it| host::is_absent(it))
        {
            self.file("log_directory", parent.to_owned());
        }
    }

    fn access_files(&mut self, config: &ServerConfig) {
        for (name, lines) in [("pg_hba", &config.pg_hba), ("pg_ident", &config.pg_ident)] {
            for file in lines.iter().flat_map(|line| included_files(line)) {
                self.file(name, self.config_dir.join(file));
            }
        }
    }

    fn socket_directories(&mut self, config: &ServerConfig) {
        for directory in config.socket_directories(&self.options.data_dir) {
            if self.host.is_agent_user
                && host::is_absent(&directory)
                && !self.awaits_data(&directory)
                && uncreatable_reason(&directory).is_some()
            {
                self.file("unix_socket_directories", directory);
            }
        }
    }

    /// A bootstrap or a clone will create the files in these directories.
    fn awaits_data(&self, path: &Path) -> bool {
        !self.has_data
            && (path.starts_with(&self.options.data_dir) || path.starts_with(self.config_dir))
    }

    fn file(&mut self, user: &str, path: PathBuf) {
        if !self.awaits_data(&path)
            && let Some(defect) = self.host.file_defect(&path)
        {
            let error = err!("{user} needs {}, which {defect}", path.display());
            self.add(&REQUIREMENT_MISSING, error);
        }
    }

    fn libraries(&mut self, parameters: &Parameters) {
        for name in [
            "shared_preload_libraries",
            "session_preload_libraries",
            "archive_library",
        ] {
            for library in library_names(value(parameters, name).unwrap_or_default()) {
                let search_path = value(parameters, "dynamic_library_path");
                if self.host.lacks_library(library, search_path) {
                    let error = err!("{name} needs the library {library}, which is not installed");
                    self.add(&REQUIREMENT_MISSING, error);
                }
            }
        }
    }

    fn locale(&mut self, kind: &'static Kind, user: &str, locale: Option<&String>) {
        if let Some(locale) = locale.map(|it| unquoted(it))
            && self.host.lacks_locale(locale)
        {
            let error = err!("{user} needs the locale {locale}, which is not installed");
            self.add(kind, error);
        }
    }
}

fn value<'a>(parameters: &'a Parameters, name: &str) -> Option<&'a str> {
    Some(parameters.get(name)?.trim()).filter(|it| !it.is_empty())
}

fn is_on(parameters: &Parameters, name: &str) -> bool {
    value(parameters, name).is_some_and(|it| is_true(&it.into()))
}

/// The files of an `include` directive, or of `@` in the lists of databases and users.
fn included_files(line: &str) -> Vec<&str> {
    let line = line.split('#').next().unwrap_or_default();
    match Vec::from_iter(line.split_whitespace())[..] {
        ["include" | "include_dir", file] => vec![unquoted(file)],
        [_, databases, users, ..] if !line.contains('"') && !databases.starts_with('/') => {
            let names = databases.split(',').chain(users.split(','));
            names.filter_map(|it| it.strip_prefix('@')).collect()
        }
        _ => Vec::new(),
    }
}
