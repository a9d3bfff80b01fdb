//! Converts a node's configuration to the options of each package.

use pgherd_actors::wiring::Me;
use pgherd_node_config::restapi::RestApi;
use pgherd_node_config::{DatabaseCredentials, NodeSettings};
use pgherd_postgres::PostgresOptions;
use pgherd_sql_client::credentials::Credentials;
use pgherd_tls::VerifyClient;
use pgherd_types::{AddressRole, StoreDescription, UpgradeRecord};
use pgherd_web::{AccessOptions, ApiOptions, BasicLogin, ListenerTls};

/// For the coordinator. `fingerprint` belongs to the certificate of the REST API.
pub fn me(settings: &NodeSettings, fingerprint: Option<String>, upgrade: UpgradeRecord) -> Me {
    let postgres = &settings.postgresql;
    Me {
        name: settings.name.clone(),
        conn_url: format!(
            "postgres://{}/{}",
            postgres.connect_address, postgres.database
        ),
        api_url: settings.restapi.api_url(),
        proxy_url: postgres
            .proxy_address
            .as_ref()
            .map(|address| format!("postgres://{address}/{}", postgres.database)),
        certificates: fingerprint.into_iter().collect(),
        tags: settings.tags.clone(),
        conditions: Vec::new(),
        shared_settings: Default::default(),
        can_bootstrap: settings.bootstrap.present,
        custom_bootstrap: settings.bootstrap.method.is_some()
            || settings.bootstrap.from_backup.is_some(),
        can_restore: settings
            .postgresql
            .replica_methods
            .iter()
            .any(|method| method.no_leader),
        owns_container: crate::reaper::is_needed(),
        slot: None,
        predecessor: None,
        early_failover: settings.dcs.capabilities().takeover,
        transactions: settings.dcs.capabilities().transactions,
        unique_names: settings.dcs.capabilities().unique_names,
        former_api_url: None,
        site: settings.site.clone(),
        former_name: None,
        upgrade,
        backup: settings.backup.as_ref().map(|_| Default::default()),
        store: StoreDescription::default(),
        dcs_location: String::new(),
        replica_ips: settings
            .virtual_ips
            .iter()
            .filter(|ip| ip.role == AddressRole::Replica)
            .map(|ip| ip.address)
            .collect(),
        host: None,
    }
}

/// Builds the options of the API server.
pub fn api(restapi: &RestApi, tls: Option<ListenerTls>) -> ApiOptions {
    let listen = &restapi.listen;
    let headers = restapi.headers.clone();
    let defaults = ApiOptions::default();
    ApiOptions {
        host: listen.host.clone(),
        port: listen.port,
        access: access(restapi),
        headers,
        tls,
        also_plain: restapi.has_managed_tls(),
        backlog: restapi.request_queue_size.unwrap_or(defaults.backlog),
        handshake_timeout: restapi
            .handshake_timeout
            .unwrap_or(defaults.handshake_timeout),
        client_request_timeout: restapi
            .request_timeout
            .unwrap_or(defaults.client_request_timeout),
        ..defaults
    }
}

/// Access rules for unsafe (state-changing) requests.
pub fn access(restapi: &RestApi) -> AccessOptions {
    let login = restapi.authentication.as_ref();
    AccessOptions {
        login: login.map(|login| {
            let passwords = [&login.password]
                .into_iter()
                .chain(&restapi.other_passwords);
            BasicLogin::any_of(&login.username, passwords.map(|it| it.expose()))
        }),
        allowlist: restapi.allowlist.clone(),
        allowlist_include_members: restapi.allowlist_include_members,
        private_config: restapi.has_managed_tls(),
        certificate: restapi
            .tls
            .as_ref()
            .is_some_and(|tls| tls.verify_client != VerifyClient::None),
    }
}

/// Builds the options of the PostgreSQL crate.
pub fn postgres(settings: &NodeSettings) -> PostgresOptions {
    let from = &settings.postgresql;
    PostgresOptions {
        state_dir: from.state_dir.clone(),
        bin_dir: from.bin_dir.clone(),
        bin_dir_template: from.bin_dir_template.clone(),
        after_upgrade: from.after_upgrade.clone(),
        bin_name: from.files.bin_name.clone(),
        config_dir: from.files.config_dir.clone(),
        config_base_name: from.files.config_base_name.clone(),
        custom_conf: from.files.custom_conf.clone(),
        listen_hosts: from.listen_addresses.clone(),
        listen_port: from.port,
        connect_host: from.connect_address.host.clone(),
        connect_port: from.connect_address.port,
        database: from.database.clone(),
        pgpass: Some(from.pgpass.clone()),
        superuser: credentials(&from.superuser),
        replication: credentials(&from.replication),
        rewind: (from.rewind != from.superuser).then(|| credentials(&from.rewind)),
        tls: settings.postgresql_tls(),
        parameters: from.parameters.iter().cloned().collect(),
        default_parameters: from.default_parameters.iter().cloned().collect(),
        application: from.application.as_ref().map(credentials),
        application_is_rotated: settings
            .rotation
            .as_ref()
            .is_some_and(|it| it.has_revoked_password()),
        pg_hba: from.pg_hba.clone().unwrap_or_default(),
        pg_ident: from.pg_ident.clone().unwrap_or_default(),
        pg_hosts: from.pg_hosts.clone().unwrap_or_default(),
        recovery_conf: from
            .recovery_conf
            .as_ref()
            .map(|pairs| pairs.iter().cloned().collect()),
        overlays: from.overlays.clone(),
        overriding_keys: from.overriding_keys.clone(),
        initdb: pairs(&settings.bootstrap.initdb),
        basebackup: pairs(&from.basebackup),
        create_replica_methods: from.create_replica_methods.clone(),
        replica_methods: from.replica_methods.clone(),
        rewind_options: pairs(&from.rewind_options),
        bootstrap_pg_hba: settings.bootstrap.pg_hba.clone(),
        bootstrap_tool: settings.bootstrap.method.clone(),
        from_backup: settings.bootstrap.from_backup.clone(),
        backup: settings.backup.clone(),
        post_bootstrap: settings.bootstrap.post_bootstrap.clone(),
        bootstrap_users: settings
            .bootstrap
            .users
            .iter()
            .map(|user| user.name.clone())
            .collect(),
        bootstrap_dcs: settings.bootstrap.dcs.clone(),
        use_unix_socket: from.use_unix_socket,
        use_unix_socket_repl: from.use_unix_socket_repl,
        krbsrvname: from.krbsrvname.clone(),
        ctl_timeout: (from.pg_ctl_timeout).unwrap_or(pgherd_postgres::DEFAULT_CTL_TIMEOUT),
        stop_timeout: from.pg_ctl_timeout,
        scripts: from.scripts.clone(),
        // Without `virtual_ip`, a callback may move an address instead.
        set_script_capabilities: match settings.virtual_ips.is_empty() {
            true => pgherd_virtual_ip::pass_to_children,
            false => pgherd_virtual_ip::keep_from_children,
        },
        ..PostgresOptions::new(settings.name.clone(), &settings.scope, &from.data_dir)
    }
}

pub(crate) fn credentials(login: &DatabaseCredentials) -> Credentials {
    Credentials {
        username: Some(login.username.clone()),
        password: login
            .password
            .as_ref()
            .map(|secret| secret.expose().to_owned()),
        other_passwords: login
            .other_passwords
            .iter()
            .map(|it| it.expose().to_owned())
            .collect(),
        extra: login
            .extra
            .iter()
            .map(|(name, value)| ((*name).to_owned(), value.clone()))
            .collect(),
        ..Credentials::default()
    }
    .with_libpq_defaults()
}

/// Splits `--name=value` and `--name`.
fn pairs(options: &[String]) -> Vec<(String, Option<String>)> {
    let pair = |option: &String| {
        let bare = option.trim_start_matches('-');
        match bare.split_once('=') {
            Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
            None => (bare.to_owned(), None),
        }
    };
    options.iter().map(pair).collect()
}
