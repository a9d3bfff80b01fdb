//! Every row of the access rules.

use super::*;
use pgherd_testkit::patroni_strings;
use pgherd_testkit::status::cluster;

fn options(allowlist: &[&str], members: bool) -> AccessOptions {
    let allowlist = allowlist.iter().map(|item| (*item).to_owned()).collect();
    AccessOptions {
        allowlist,
        allowlist_include_members: members,
        ..AccessOptions::default()
    }
}

async fn allows(options: AccessOptions, from: &str, members: Members<'_>) -> bool {
    let response = Access::with_names(options)
        .await
        .0
        .check(
            Caller {
                address: Some(from.parse().unwrap()),
                ..Caller::default()
            },
            members,
        )
        .await;
    assert!(
        matches!(response, Ok(()) | Err(Denied::Address)),
        "{response:?}"
    );
    response.is_ok()
}

#[actix_rt::test]
async fn addresses_are_compared_with_the_list() {
    let networks = [
        "10.1.2.3/8",
        "192.168.0.7",
        "2001:db8::/32",
        "::ffff:172.16.0.1",
        "localhost",
        "not/good",
    ];
    for (from, allowed) in [
        ("10.200.0.1", true),
        ("::ffff:10.200.0.1", true),
        ("11.0.0.1", false),
        ("192.168.0.7", true),
        ("192.168.0.8", false),
        ("2001:db8:1::1", true),
        ("2001:db9::1", false),
        ("172.16.0.1", true),
        ("127.0.0.1", true),
        ("127.0.0.2", false),
    ] {
        assert_eq!(
            allows(options(&networks, false), from, Members::Failsafe(None)).await,
            allowed,
            "{from}"
        );
    }
}

fn remote(address: &str) -> Caller<'static> {
    Caller {
        address: address.parse().ok(),
        ..Caller::default()
    }
}

#[actix_rt::test]
async fn without_rules_only_this_host_and_the_members_are_accepted() {
    let (access, cluster) = (Access::without_names(&AccessOptions::default()), cluster());
    let (member, stranger) = (remote("10.0.0.2"), remote("10.0.0.3"));
    let mut local = stranger;
    local.client.local = true;
    for (caller, members, outcome) in [
        (local, Members::Count(None), Ok(())),
        (member, Members::Count(Some(&cluster)), Ok(())),
        (
            stranger,
            Members::Count(Some(&cluster)),
            Err(Denied::Stranger),
        ),
        (member, Members::Count(None), Err(Denied::Stranger)),
        (member, Members::Failsafe(None), Ok(())),
        (
            stranger,
            Members::Failsafe(Some(&cluster)),
            Err(Denied::Stranger),
        ),
    ] {
        assert_eq!(access.check(caller, members).await, outcome, "{caller:?}");
    }
}

#[actix_rt::test]
async fn a_stranger_needs_the_password_for_the_secrets_of_the_configuration() {
    let cluster = cluster();
    for login in [None, Some(BasicLogin::new("admin", "s:cret"))] {
        let access = Access::without_names(&AccessOptions {
            login: login.clone(),
            ..options(&["10.9.9.9"], false)
        });
        let with_password = Caller {
            authorization: Some(b"Basic YWRtaW46czpjcmV0"),
            ..remote("10.0.0.3")
        };
        for (caller, is_shown) in [
            (remote("10.0.0.2"), true),
            (remote("10.9.9.9"), true),
            (remote("10.0.0.3"), false),
            (with_password, login.is_some()),
        ] {
            let shown = access.shows_config(caller, Some(&cluster)).await;
            assert_eq!(shown, is_shown, "{caller:?}");
        }
    }
}

#[actix_rt::test]
async fn an_allowlist_without_a_usable_entry_denies_all_clients() {
    for bad in [&["10.0.0.0/99"][..], &[""], &["a b", "/"]] {
        assert!(
            !allows(options(bad, false), "127.0.0.1", Members::Failsafe(None)).await,
            "{bad:?}"
        );
    }
}

#[actix_rt::test]
async fn members_are_allowed_only_if_configured() {
    let mut cluster = cluster();
    fn count(cluster: &Cluster) -> Members<'_> {
        Members::Count(Some(cluster))
    }
    assert!(allows(options(&[], true), "10.0.0.2", count(&cluster)).await);
    assert!(allows(options(&["10.9.9.9"], true), "10.0.0.2", count(&cluster)).await);
    assert!(!allows(options(&["10.9.9.9"], false), "10.0.0.2", count(&cluster)).await);
    assert!(!allows(options(&[], true), "10.0.0.3", count(&cluster)).await);
    assert!(
        !allows(options(&[], true), "10.0.0.2", Members::Count(None)).await,
        "no members are known"
    );
    assert!(
        allows(options(&[], true), "10.0.0.3", Members::Failsafe(None)).await,
        "only members were listed"
    );
    assert!(
        !allows(
            options(&["10.9.9.9"], true),
            "10.0.0.2",
            Members::Failsafe(None)
        )
        .await
    );
    cluster.members.get_mut(&"pg2".into()).unwrap().doc.api_url =
        Some("https://localhost:8008/patroni".into());
    assert!(allows(options(&[], true), "::ffff:127.0.0.1", count(&cluster)).await);
    cluster.members.get_mut(&"pg2".into()).unwrap().doc.api_url =
        Some("http://[2001:db8::7]:8008/patroni".into());
    assert!(allows(options(&[], true), "2001:db8::7", count(&cluster)).await);
}

#[actix_rt::test]
async fn a_client_without_an_address_is_on_no_list() {
    let access = Access::without_names(&options(&["0.0.0.0/0"], false));
    assert_eq!(
        access
            .check(Caller::default(), Members::Failsafe(None))
            .await,
        Err(Denied::Address)
    );
}

#[actix_rt::test]
async fn a_certificate_comes_before_credentials() {
    let login = Some(BasicLogin::new("admin", "x"));
    let access = Access::without_names(&AccessOptions {
        login,
        certificate: true,
        ..AccessOptions::default()
    });
    for (verified, outcome) in [
        (false, Denied::NoCertificate),
        (true, Denied::NoCredentials),
    ] {
        assert_eq!(
            access
                .check(
                    Caller {
                        client: Client {
                            verified,
                            ..Client::default()
                        },
                        ..Caller::default()
                    },
                    Members::Failsafe(None)
                )
                .await,
            Err(outcome)
        );
    }
}

#[actix_rt::test]
async fn credentials_must_be_exactly_right() {
    let login = Some(BasicLogin::new("admin", "s:cret"));
    let access = Access::without_names(&AccessOptions {
        login,
        ..AccessOptions::default()
    });
    for (header, outcome) in [
        (None, Err(Denied::NoCredentials)),
        (Some("Basic YWRtaW46czpjcmV0"), Ok(())),
        (
            Some("basic YWRtaW46czpjcmV0"),
            Err(Denied::WrongCredentials),
        ),
        (
            Some("Basic YWRtaW46czpjcmV1"),
            Err(Denied::WrongCredentials),
        ),
        (
            Some("Basic YWRtaW46czpjcmV0 "),
            Err(Denied::WrongCredentials),
        ),
        (Some("Basic "), Err(Denied::WrongCredentials)),
        (Some(""), Err(Denied::WrongCredentials)),
    ] {
        let response = access
            .check(
                Caller {
                    authorization: header.map(str::as_bytes),
                    ..Caller::default()
                },
                Members::Failsafe(None),
            )
            .await;
        assert_eq!(response, outcome, "{header:?}");
    }
    assert!(
        !format!("{access:?}").contains("YWRt"),
        "secrets are not shown"
    );
}

#[test]
fn the_messages_match_patroni() {
    for (denied, code, text) in [
        (Denied::Address, 403, patroni_strings::ACCESS_DENIED),
        (Denied::NoCredentials, 401, patroni_strings::NO_AUTH_HEADER),
        (
            Denied::WrongCredentials,
            401,
            patroni_strings::NOT_AUTHENTICATED,
        ),
    ] {
        let response = denied.response();
        assert_eq!(
            (response.code.as_u16(), response.body.as_deref()),
            (code, Some(text))
        );
    }
}
