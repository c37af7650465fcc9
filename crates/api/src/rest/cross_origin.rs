//! Changes that web pages of other origins send to a server without keys.
//!
//! Browsers ask the server before they send a request for a page of another origin, and CORS answers. But what a form could
//! send they send without asking, and a body without a content type, too. They say where it comes from, in headers that
//! no page can change.

use axum::extract::Request;
use axum::http::uri::Authority;
use axum::http::{Method, header};
use quiver_service::Need;

use super::RestSettings;
use crate::status::ApiError;

/// The content types of forms.
const FORMS: [&str; 3] = ["application/x-www-form-urlencoded", "multipart/form-data", "text/plain"];

/// Refuses `request`, which needs `need`, if a page of another origin has sent it without being allowed to.
pub(super) fn check(settings: &RestSettings, need: Need, request: &Request) -> Result<(), ApiError> {
    let is_change = matches!(need, Need::WritePoints | Need::WriteCollection | Need::Manage);
    // Browsers ask before they send a key.
    let is_allowed = settings.is_cors_enabled || settings.keys.is_required();
    match is_change && !is_allowed && is_sent_unasked(request) && is_of_other_origin(request) {
        true => Err(ApiError::cross_origin()),
        false => Ok(()),
    }
}

/// Whether browsers send such a request to another origin without asking.
fn is_sent_unasked(request: &Request) -> bool {
    let content_type = request.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let kind = content_type.and_then(|text| text.split(';').next()).map(str::trim);
    let is_form = |kind: &str| FORMS.iter().any(|form| form.eq_ignore_ascii_case(kind));
    // The console sends this, as a proxy without TLS may leave nothing else to tell its origin by. No form can.
    let has_own_header = request.headers().contains_key("x-requested-with");
    request.method() == Method::POST && kind.is_none_or(is_form) && !has_own_header
}

/// Whether a page of another origin has sent it. Other clients than browsers send none of these headers.
fn is_of_other_origin(request: &Request) -> bool {
    let headers = request.headers();
    if let Some(site) = headers.get("sec-fetch-site") {
        return site != "same-origin" && site != "none";
    }
    // Without TLS, browsers tell only loopback addresses the site.
    let Some(origin) = headers.get(header::ORIGIN) else { return false };
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let host = host.or_else(|| request.uri().authority().map(Authority::as_str));
    let page = origin.to_str().ok().and_then(|origin| origin.split_once("://")).map(|(_, host)| host);
    match (page, host) {
        (Some(page), Some(host)) => !page.eq_ignore_ascii_case(host),
        _ => true,
    }
}
