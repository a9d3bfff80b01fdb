//! `GET /openapi.json`: the OpenAPI description, generated from the server's routing tables.
//! `reading` and `changes` describe every entry; an undescribed route does not compile. The
//! schemas of the bodies are derived from the types in `pgherd-api`.

mod changes;
mod cluster_operation;
pub(crate) mod parts;
mod reading;

use crate::health;
use crate::operations::{Operation, routes};
use crate::reading::{Reading, readings};
use crate::response::Response;
use actix_web::http::StatusCode;
use parts::{Described, READERS, basic_login, operation};
use pgherd_types::StoreDescription;
use std::sync::LazyLock;
use utoipa::openapi::path::{PathItem, Paths};
use utoipa::openapi::{ComponentsBuilder, HttpMethod, Info, InfoBuilder, License, OpenApi};

static DOCUMENT: LazyLock<String> = LazyLock::new(|| document().to_json().unwrap_or_default());

/// The descriptions contain `$DCS` in place of the name of the DCS.
pub fn response(store: &StoreDescription) -> Response {
    Response::raw_json(StatusCode::OK, DOCUMENT.replace("$DCS", store.name()))
}

fn document() -> OpenApi {
    let mut api = OpenApi::new(info(), Paths::new());
    let components = ComponentsBuilder::new().security_scheme("login", basic_login());
    api.components = Some(components.build());
    for path in health::PATHS {
        add_reader(&mut api, path, reading::described(Reading::Health));
    }
    for (segment, reading) in readings() {
        add_reader(&mut api, segment, reading::described(reading));
    }
    add_reader(&mut api, "operations/{id}", reading::operation_by_id());
    add_reader(&mut api, "upgrade/bundle", cluster_operation::bundle());
    for (method, segment, change) in routes() {
        add(
            &mut api,
            segment,
            http_method(method),
            change_id(change),
            changes::described(change),
        );
    }
    api
}

fn info() -> Info {
    InfoBuilder::new()
        .title("pgherd")
        .version(pgherd_types::PRODUCT_VERSION)
        .description(Some(
            "The REST API of a PostgreSQL cluster member; see docs/reference/rest-api.md. The \
             X-Pgherd-Member header names the intended member as `scope/name`; other members \
             reject the request. The X-Pgherd-User header names the requester of a change.",
        ))
        .license(Some(License::new("MIT OR Apache-2.0")))
        .build()
}

fn change_id(change: Operation) -> String {
    change.as_str().replace(' ', "_")
}

/// Adds GET, plus HEAD and OPTIONS, which return the same status without a body.
fn add_reader(api: &mut OpenApi, path: &str, described: Described) {
    for method in READERS {
        let name = if path.is_empty() { "root" } else { path };
        let id = format!(
            "{}_{}",
            parts::word(&method),
            name.replace(['/', '.'], "_").replace(['{', '}'], "")
        );
        let described = if method == HttpMethod::Get {
            described.clone()
        } else {
            described.clone().bare()
        };
        add(api, path, method, id, described);
    }
}

fn add(api: &mut OpenApi, path: &str, method: HttpMethod, id: String, described: Described) {
    let path = format!("/{path}");
    let (paths, components) = (&mut api.paths, api.components.get_or_insert_default());
    let item = PathItem::new(method, operation(&id, described, components));
    match paths.paths.get_mut(&path) {
        Some(known) => known.merge_operations(item),
        None => drop(paths.paths.insert(path, item)),
    }
}

fn http_method(method: &str) -> HttpMethod {
    match method {
        "PUT" => HttpMethod::Put,
        "PATCH" => HttpMethod::Patch,
        "DELETE" => HttpMethod::Delete,
        _ => HttpMethod::Post,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use actix_web::http::Method;
    use serde_json::Value;
    use std::collections::BTreeSet;

    fn documented() -> BTreeSet<(String, String)> {
        let document: Value = serde_json::from_str(&DOCUMENT).unwrap();
        assert!(
            document["openapi"]
                .as_str()
                .is_some_and(|version| version.starts_with("3.")),
            "{document}"
        );
        let of_path = |(path, item): (&String, &Value)| {
            let methods = item
                .as_object()
                .unwrap()
                .keys()
                .map(|method| method.to_uppercase());
            methods
                .map(|method| (method, path.trim_start_matches('/').to_owned()))
                .collect::<Vec<_>>()
        };
        document["paths"]
            .as_object()
            .unwrap()
            .iter()
            .flat_map(of_path)
            .collect()
    }

    #[test]
    fn every_route_is_described_and_everything_described_is_a_route() {
        let reads = readings()
            .map(|(segment, _)| segment)
            .chain(health::PATHS.iter().copied())
            .chain(["operations/{id}", "upgrade/bundle"]);
        let reads = reads.flat_map(|path| {
            ["GET", "HEAD", "OPTIONS"].map(|method| (method.to_owned(), path.to_owned()))
        });
        let changes =
            routes().map(|(method, segment, _)| ((method).to_owned(), (segment).to_owned()));
        assert_eq!(documented(), reads.chain(changes).collect());
        for (method, path) in documented() {
            let segment = path.split('/').next().unwrap_or_default();
            let change = Operation::named(&Method::from_bytes(method.as_bytes()).unwrap(), segment);
            match method.as_str() {
                "GET" | "HEAD" | "OPTIONS" => {
                    let known = Reading::named(segment) != Reading::Health
                        || health::is_known(&format!("/{path}"));
                    assert!(known && change.is_none(), "{method} {path}");
                }
                _ => assert!(change.is_some(), "{method} {path}"),
            }
        }
    }

    #[test]
    fn every_reference_resolves() {
        let schemas = document().components.unwrap().schemas;
        for reference in DOCUMENT.split("#/components/schemas/").skip(1) {
            let (name, _) = reference.split_once('"').unwrap();
            assert!(schemas.contains_key(name), "{name}");
        }
    }

    #[test]
    fn ids_are_unique_and_changes_require_authentication() {
        let document: Value = serde_json::from_str(&DOCUMENT).unwrap();
        let mut ids = BTreeSet::new();
        for (path, item) in document["paths"].as_object().unwrap() {
            for (method, operation) in item.as_object().unwrap() {
                assert!(
                    ids.insert(operation["operationId"].as_str().unwrap().to_owned()),
                    "{method} {path}"
                );
                // The body of `POST /store` is signed instead.
                let changes =
                    !["get", "head", "options"].contains(&method.as_str()) && path != "/store";
                let is_guarded = changes || path == "/upgrade/bundle";
                assert_eq!(
                    operation["security"].is_array(),
                    is_guarded,
                    "{method} {path}"
                );
                assert_eq!(
                    operation["responses"]["401"].is_object(),
                    is_guarded
                        || ["/config", "/config-history", "/config-overrides"]
                            .contains(&path.as_str()),
                    "{method} {path}"
                );
                assert!(operation["responses"]["400"].is_object(), "{method} {path}");
            }
        }
    }
}
