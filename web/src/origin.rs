//! Protection against cross-site request forgery. A browser lets any page send a POST or open a
//! WebSocket to any address that it can reach, and names the page's site in the `Origin` header.
//! Other clients do not send the header.

use actix_web::http::header::{self, HeaderMap};
use pgherd_api::headers::AllHeaders;

/// True if a browser sent the request on behalf of a page from another origin.
pub fn is_foreign(request: &HeaderMap, configured: &AllHeaders) -> bool {
    let Some(origin) = request.get(header::ORIGIN) else {
        return false;
    };
    // `null`, the origin of sandboxed frames and local files, has no scheme.
    let origin = origin.to_str().unwrap_or_default();
    let Some((scheme @ ("http" | "https"), authority)) = origin.split_once("://") else {
        return true;
    };
    if configured.allows_origin(origin) {
        return false;
    }
    // The browser's own comparison is independent of how a reverse proxy rewrites `Host`. Browsers
    // send it only to HTTPS and loopback addresses.
    if let Some(site) = request.get("sec-fetch-site") {
        return site != "same-origin";
    }
    // The schemes are not compared, because a proxy may terminate TLS. A page cannot set either
    // header in a cross-origin request.
    let default_port = if scheme == "https" { ":443" } else { ":80" };
    let is_origin = |host: &str| {
        let host = host.strip_suffix(default_port).unwrap_or(host);
        host.eq_ignore_ascii_case(authority)
    };
    !["host", "x-forwarded-host"]
        .into_iter()
        .filter_map(|name| request.get(name)?.to_str().ok()?.split(',').next())
        .any(|host| is_origin(host.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_api::headers::{ExtraHeaders, ServerTokens};

    fn foreign(head: &str, configured: &AllHeaders) -> bool {
        let mut headers = HeaderMap::new();
        for line in head.split("; ") {
            let (name, value) = line.split_once(' ').unwrap();
            headers.append(name.parse().unwrap(), value.parse().unwrap());
        }
        is_foreign(&headers, configured)
    }

    #[test]
    fn the_own_origin_is_accepted_directly_and_through_a_proxy() {
        for head in [
            "host pg1:8008",
            "host PG1:8008; origin http://pg1:8008",
            "host [::1]:8008; origin http://[::1]:8008",
            "host db.example; origin https://db.example",
            "host db.example:443; origin https://db.example",
            "host pg1:8008; origin https://db.example; sec-fetch-site same-origin",
            "host pg1:8008; origin http://db.example; x-forwarded-host db.example, inner",
        ] {
            assert!(!foreign(head, &AllHeaders::default()), "{head}");
        }
    }

    #[test]
    fn other_origins_are_foreign() {
        for head in [
            "origin http://pg1:8008",
            "host pg1:8008; origin http://other.example",
            "host pg1:8008; origin http://pg1",
            "host pg1:8008; origin http://pg1:3000",
            "host pg1; origin http://pg1.other.example",
            "host null; origin null",
            "host pg1:8008; origin null; sec-fetch-site same-origin",
            "host pg1:8008; origin file://pg1:8008",
            "host db.example; origin http://db.example; sec-fetch-site cross-site",
            "host a.example; origin https://b.example; sec-fetch-site same-site",
        ] {
            assert!(foreign(head, &AllHeaders::default()), "{head}");
        }
    }

    #[test]
    fn only_an_explicitly_configured_origin_is_trusted() {
        let allowing = |origin: &str| {
            let pair = ("Access-Control-Allow-Origin".to_owned(), origin.to_owned());
            AllHeaders {
                every: ExtraHeaders::new(&[pair], ServerTokens::Original).unwrap(),
                ..AllHeaders::default()
            }
        };
        let head = "host pg1:8008; origin https://ops.example; sec-fetch-site cross-site";
        assert!(!foreign(head, &allowing("https://ops.example")));
        assert!(foreign(head, &allowing("https://other.example")));
        assert!(foreign(head, &allowing("*")));
        assert!(foreign("host pg1; origin null", &allowing("null")));
    }
}
