//! Refuses the requests of foreign web pages: all of those for MCP, and those that could harm a server without keys.
//!
//! Browsers ask the server before they send a request for a page of another origin, and CORS answers. But what a form could
//! send they send without asking, and a body without a content type, too. They say where it comes from, in headers that
//! no page can change.

use axum::extract::Request;
use axum::http::{Method, header};
use quiver_service::Need;

use super::hosts::{Host, authority};
use super::{Console, RestSettings, mcp};
use crate::status::ApiError;

/// The content types of forms.
const FORMS: [&str; 3] = ["application/x-www-form-urlencoded", "multipart/form-data", "text/plain"];

/// Refuses `request`, which needs `need`, if a page of another origin has sent it without being allowed to.
pub(super) fn check(settings: &RestSettings, need: Need, request: &Request) -> Result<(), ApiError> {
    let path = request.uri().path();
    // Health checks answer under any name.
    if settings.is_cors_enabled || need == Need::Nothing && !path.starts_with(Console::PATH) {
        return Ok(());
    }
    if path == mcp::PATH && !may_use_mcp(settings, request) {
        return Err(ApiError::foreign_host("web pages of this origin cannot use MCP"));
    }
    // A foreign page has no key, and browsers ask before they send one.
    if settings.keys.is_required() {
        return Ok(());
    }
    if let Some(host) =
        authority(request).map(Host::parse).filter(|host| settings.hosts.refuses(host, request.headers()))
    {
        return Err(ApiError::foreign_host(format!(
            "to prevent DNS rebinding, a server without keys refuses the host `{}`",
            host.name
        )));
    }
    let is_change = matches!(need, Need::WritePoints | Need::WriteCollection | Need::Manage) || path == mcp::PATH;
    match is_change && is_sent_unasked(request) && is_of_other_origin(request) {
        true => Err(ApiError::cross_origin()),
        false => Ok(()),
    }
}

/// The specification of MCP requires this check of every request, with or without keys.
fn may_use_mcp(settings: &RestSettings, request: &Request) -> bool {
    let Some(origin) = request.headers().get(header::ORIGIN) else { return true };
    let Some((scheme, page)) = origin.to_str().ok().and_then(|origin| origin.split_once("://")) else { return false };
    let page = Host::parse(page);
    // Proxies may drop the port.
    let is_own = !is_of_other_origin(request) || authority(request).is_some_and(|own| Host::parse(own).is(page.name));
    match scheme.to_ascii_lowercase().as_str() {
        _ if page.is_loopback() || settings.hosts.lists(&page) => true,
        "http" => is_own && (page.is_private() || settings.keys.is_required()),
        "https" => is_own,
        // Desktop applications and browser extensions have their own schemes.
        _ => true,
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
    let page = origin.to_str().ok().and_then(|origin| origin.split_once("://")).map(|(_, host)| host);
    match (page, authority(request)) {
        (Some(page), Some(host)) => !page.eq_ignore_ascii_case(host),
        _ => true,
    }
}
