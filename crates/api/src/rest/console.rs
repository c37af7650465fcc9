//! `GET /dashboard`: the files of the web console. They are the same for everyone, so they need no key.

use std::collections::HashMap;
use std::io::{self, Read};

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{Method, Uri, header};
use axum::response::IntoResponse;
use axum::routing::get;
use flate2::read::GzDecoder;
use quiver_runtime::task;
use quiver_service::Need;
use tokio::sync::OnceCell;

use super::Rest;
use super::envelope::Answer;
use crate::status::ApiError;

/// The routes of the page and of its files.
const ROUTES: [&str; 2] = [Console::PATH, "/dashboard/{*file}"];
const PAGE: &str = "index.html";
/// The folder of the files whose names change with their content.
const ASSETS: &str = "assets/";

/// Payloads may have markup, and the page has a key: nothing runs but its own files, which call this server only. Pictures that
/// payloads name may be anywhere.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data: http: https:; \
     connect-src 'self'; worker-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// The web console. By default the program has none.
#[derive(Default)]
pub struct Console {
    /// A tar file, compressed with gzip; empty if the program was built without one.
    archive: &'static [u8],
    is_off: bool,
    /// By their paths. Unpacked at the first request: most servers never get one.
    files: OnceCell<HashMap<String, Bytes>>,
}

impl Console {
    /// Where its page is.
    pub const PATH: &str = "/dashboard";

    /// The console in this archive, which may be empty.
    pub fn new(archive: &'static [u8], is_enabled: bool) -> Console {
        Console { archive, is_off: !is_enabled, files: OnceCell::new() }
    }

    /// Whether there is one, and the settings allow it.
    pub fn is_served(&self) -> bool {
        !self.is_off && !self.archive.is_empty()
    }

    async fn file(&self, path: &str) -> Result<Bytes, ApiError> {
        if self.is_off {
            return Err(ApiError::not_found("the console is disabled (service.enable_static_content)"));
        }
        if self.archive.is_empty() {
            return Err(ApiError::unimplemented(
                "this program was built without the console; `make build` builds one with it",
            ));
        }
        let archive = self.archive;
        let unpacked = || async move { task::spawn_blocking(move || unpack(archive)).await? };
        let damaged = |error: io::Error| ApiError::internal(format_args!("the console could not be unpacked: {error}"));
        let files = self.files.get_or_try_init(unpacked).await.map_err(damaged)?;
        files.get(path).cloned().ok_or_else(|| ApiError::not_found("the console has no such file"))
    }
}

fn unpack(archive: &[u8]) -> io::Result<HashMap<String, Bytes>> {
    let mut files = HashMap::new();
    for entry in tar::Archive::new(GzDecoder::new(archive)).entries()? {
        let (mut entry, mut content) = (entry?, Vec::new());
        if entry.header().entry_type().is_file() {
            entry.read_to_end(&mut content)?;
            files.insert(String::from_utf8_lossy(&entry.path_bytes()).into_owned(), Bytes::from(content));
        }
    }
    Ok(files)
}

/// The path, the method and the need of each route.
pub(super) fn needs() -> impl Iterator<Item = (&'static str, Method, Need)> {
    ROUTES.into_iter().map(|route| (route, Method::GET, Need::Nothing))
}

/// Adds the routes. They are no operations of the API, and so not in its table.
pub(super) fn add_routes(routes: Router<Rest>) -> Router<Rest> {
    ROUTES.into_iter().fold(routes, |routes, route| routes.route(route, get(serve)))
}

async fn serve(State(rest): State<Rest>, uri: Uri) -> Answer {
    let path = uri.path().strip_prefix(Console::PATH).and_then(|rest| rest.strip_prefix('/')).unwrap_or(PAGE);
    let content = rest.settings.console.file(path).await?;
    let caching = if path.starts_with(ASSETS) { "public, max-age=31536000, immutable" } else { "no-cache" };
    let headers = [
        (header::CONTENT_TYPE, content_type(path)),
        (header::CACHE_CONTROL, caching),
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
    ];
    Ok((headers, content).into_response())
}

fn content_type(path: &str) -> &'static str {
    match path.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        Some("json") => "application/json",
        Some("txt") => "text/plain; charset=utf-8",
        _ => "application/octet-stream",
    }
}
