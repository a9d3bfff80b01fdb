//! Adds the configured headers to responses.

use actix_web::HttpResponse;
use arc_swap::ArcSwap;
use pgherd_api::headers::AllHeaders;
use std::sync::Arc;

pub type SharedHeaders = Arc<ArcSwap<AllHeaders>>;

pub fn add_headers(response: &mut HttpResponse, headers: &AllHeaders, encrypted: bool) {
    for (name, value) in headers.iter(encrypted) {
        response.headers_mut().insert(name.clone(), value.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_api::headers::{ExtraHeaders, ServerTokens};
    use pgherd_types::Result;

    fn of(name: &str, value: &str) -> Result<ExtraHeaders> {
        ExtraHeaders::new(
            &[(name.to_owned(), value.to_owned())],
            ServerTokens::Minimal,
        )
    }

    #[test]
    fn headers_are_added_to_responses() {
        let mut response = HttpResponse::Ok()
            .insert_header(("X-Frame-Options", "old"))
            .body("{}");
        let all = AllHeaders {
            every: of("x-frame-options", "SAMEORIGIN").unwrap(),
            ..AllHeaders::default()
        };
        add_headers(&mut response, &all, false);
        assert_eq!(
            response.headers().get("X-Frame-Options").unwrap(),
            "SAMEORIGIN"
        );
        assert_eq!(response.headers().get("Server").unwrap(), "Patroni/4.1.4");
        assert_eq!(
            ExtraHeaders::new(&[], ServerTokens::Original),
            Ok(ExtraHeaders::default())
        );
        let all = AllHeaders {
            every: of("x", "plain").unwrap(),
            encrypted: of("X", "sealed").unwrap(),
        };
        for (encrypted, value) in [(false, "plain"), (true, "sealed")] {
            add_headers(&mut response, &all, encrypted);
            assert_eq!(response.headers().get_all("x").collect::<Vec<_>>(), [value]);
        }
    }
}
