//! `GET /ui`: the web UI, a single page with its style and scripts inline.
//!
//! It uses only the public API of the member that served it, so no member has to allow cross-origin
//! requests. The content security policy allows its script and style by hash, and nothing else.
//! Passwords are requested for each action and are not stored.

use crate::response::Response;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use pgherd_types::StoreDescription;
use sha2::{Digest, Sha256};
use std::sync::LazyLock;

const MARKUP: &str = include_str!("../assets/ui.html");
const STYLE: &str = include_str!("../assets/ui.css");
/// One module. The last file starts the page.
const SCRIPT: &str = concat!(
    include_str!("../assets/common.js"),
    include_str!("../assets/overview.js"),
    include_str!("../assets/topology.js"),
    include_str!("../assets/slots.js"),
    include_str!("../assets/incidents.js"),
    include_str!("../assets/history.js"),
    include_str!("../assets/events.js"),
    include_str!("../assets/decision.js"),
    include_str!("../assets/actions.js"),
    include_str!("../assets/backups.js"),
    include_str!("../assets/config-history.js"),
    include_str!("../assets/updates.js"),
);

static PAGE: LazyLock<String> =
    LazyLock::new(|| MARKUP.replace("$STYLE", STYLE).replace("$SCRIPT", SCRIPT));

static POLICY: LazyLock<String> = LazyLock::new(|| {
    let hash = |tag| {
        format!(
            "'sha256-{}'",
            BASE64_STANDARD.encode(Sha256::digest(inside(tag)))
        )
    };
    format!(
        "default-src 'none'; script-src {}; style-src {}; connect-src 'self'; img-src data:; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
        hash("script"),
        hash("style"),
    )
});

/// The markup contains `$DCS` in place of the name of the DCS, and `$HTTPS` for whether the port
/// serves HTTPS. The script must not, because its hash is fixed.
pub fn response(store: &StoreDescription, has_https: bool) -> Response {
    let page = PAGE.replace("$DCS", store.name());
    Response::page(&page.replace("$HTTPS", &has_https.to_string()))
        .with_header("Content-Security-Policy", POLICY.clone())
        .with_header("X-Content-Type-Options", "nosniff".to_owned())
        // With `no-referrer`, some browsers send `Origin: null`, which the API rejects.
        .with_header("Referrer-Policy", "same-origin".to_owned())
        .with_header("Cache-Control", "no-cache".to_owned())
}

/// The text inside the only element with this name.
fn inside(tag: &str) -> &'static str {
    let after = PAGE
        .split_once(&format!("<{tag}"))
        .and_then(|(_, rest)| rest.split_once('>'));
    after
        .and_then(|(_, rest)| rest.split_once(&format!("</{tag}>")))
        .map_or("", |(text, _)| text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_needs_nothing_from_elsewhere() {
        for tag in ["script", "style"] {
            assert!(inside(tag).len() > 500, "{tag}");
            assert!(!inside(tag).contains("$DCS"), "{tag}");
            assert_eq!(PAGE.matches(&format!("<{tag}")).count(), 1, "{tag}");
        }
        // an attribute would not be covered by the hashes
        for forbidden in [
            "http://",
            "https://",
            " style=",
            " onclick=",
            "src=",
            "innerHTML",
            "@import",
            "url(",
            "eval(",
        ] {
            assert!(!PAGE.contains(forbidden), "{forbidden}");
        }
        assert!(
            POLICY.matches("'sha256-").count() == 2 && !POLICY.contains("unsafe"),
            "{}",
            *POLICY
        );
    }

    #[test]
    fn every_control_has_a_name() {
        let controls = ["<input", "<select"]
            .into_iter()
            .flat_map(|tag| PAGE.match_indices(tag));
        for (at, tag) in controls {
            let (opened, closed) = (
                PAGE[..at].matches("<label").count(),
                PAGE[..at].matches("</label>").count(),
            );
            assert!(opened > closed, "no label around {tag} at {at}");
        }
    }
}
