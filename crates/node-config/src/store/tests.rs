//! The section `store`, on a node with a database and on a witness.

use crate::{NodeSettings, Source, environment};
use pgherd_testkit::managed_store::SECRET;
use pgherd_types::Result;

const WITNESS: &str = "scope: demo
name: pg1
restapi: {listen: '*:8009', connect_address: 'pg1:8009'}
";
const DATABASE: &str = "postgresql:
  listen: 127.0.0.1:5432
  data_dir: /nonexistent/data
  authentication: {superuser: {username: a}, replication: {username: b}}
";

fn source(text: String) -> Source {
    Source {
        path: None,
        variables: vec![(environment::CONFIGURATION.to_owned(), text)],
    }
}

fn node(lines: &str) -> Result<NodeSettings> {
    let loaded = source(format!("{WITNESS}{DATABASE}{lines}")).load();
    loaded.map(|it| it.settings).map_err(Into::into)
}

#[test]
fn an_empty_section_is_a_single_node_and_a_missing_one_is_an_error() {
    let options = node("store: {}").unwrap().store_options().unwrap();
    assert_eq!((options.access.members, options.port), (vec![], 2479));
    for missing in ["", "store:", "etdc3: {hosts: a}", "stroe: {}"] {
        assert!(
            node(missing)
                .unwrap_err()
                .to_string()
                .contains("etcd3.hosts"),
            "{missing}"
        );
    }
}

#[test]
fn addresses_default_to_the_name_and_this_nodes_port() {
    let members = "[pg1, pg2=10.0.0.2, 'w 1 = w1.example:9000']";
    let settings = node(&format!("store: {{members: {members}, secret: {SECRET}}}"));
    let listed = settings.unwrap().store_options().unwrap().access.members;
    let listed: Vec<_> = listed
        .iter()
        .map(|it| format!("{}={}", it.name, it.address))
        .collect();
    assert_eq!(
        listed,
        ["pg1=pg1:8009", "pg2=10.0.0.2:8009", "w 1=w1.example:9000"]
    );
}

#[test]
fn each_error_names_its_key_and_never_the_secret() {
    let listing = |members| format!("store: {{members: {members}, secret: {SECRET}}}");
    let cases = [
        (listing("[pg1, pg2]"), "store.members"),
        (listing("[]"), "store.members"),
        (listing("'pg1, pg2, pg3'"), "store.members"),
        (listing("[pg1, pg2, pg2]"), "store.members"),
        (listing("[pg1, pg2, 'pg3:8008']"), "store.members"),
        (listing("[pg1, pg2, 'pg3=http://pg3']"), "store.members"),
        (listing("[other=pg1, pg2, pg3]"), "store.members"),
        ("store: {members: [pg1, pg2, pg3]}".into(), "store.secret"),
        (
            format!("store: {{secret: {}}}", &SECRET[..20]),
            "store.secret",
        ),
        ("store: {secret: 12345678901234567}".into(), "store.secret"),
        ("store: {port: 65535}".into(), "store.port"),
        (
            "store: {secure_restapi: true}".into(),
            "store.secure_restapi",
        ),
        (
            format!("store: {{secret: {SECRET}, secure_restapi: true}}\nctl: {{certfile: /a}}"),
            "ctl.certfile",
        ),
        ("store: {}\netcd3: {hosts: a}".into(), "store: conflicts"),
        ("store: {}\nzookeeper: {hosts: a}".into(), "zookeeper"),
    ];
    for (lines, key) in cases {
        let error = node(&lines).unwrap_err();
        assert!(
            error.to_string().contains(key) && !error.to_string().contains(&SECRET[..20]),
            "{lines}: {error}"
        );
    }
    let settings = node(&listing("[pg1, pg2, pg3]")).unwrap();
    assert!(!format!("{settings:?}").contains(SECRET));
}

#[test]
fn a_witness_needs_a_member_list_and_ignores_the_database() {
    let store = format!("store: {{members: [pg1, pg2, pg3], secret: {SECRET}, data_dir: /s}}");
    let load = |lines: &str| source(format!("{WITNESS}{lines}")).load_witness();
    let (alone, with_database) = (
        load(&store).unwrap(),
        load(&format!("{DATABASE}{store}")).unwrap(),
    );
    assert_eq!(alone.settings, with_database.settings);
    assert_eq!(with_database.warnings, []);
    assert!(
        load("store: {data_dir: /s}")
            .unwrap_err()
            .to_string()
            .contains("store.members")
    );
    assert!(
        load("etcd3: {hosts: a}")
            .unwrap_err()
            .to_string()
            .contains("store")
    );
}
