//! How the files of the web console are served. What they do is tested in `console/`.

use std::io::Read;

use axum::body::Body;
use axum::http::Request;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use quiver_api::auth::Keys;
use quiver_api::rest::Console;

use crate::process::Server;
use crate::rest::Api;

const IMMUTABLE: &str = "public, max-age=31536000, immutable";

/// Name, content type and caching of each file.
const FILES: [(&str, &str, &str); 4] = [
    ("index.html", "text/html; charset=utf-8", "no-cache"),
    ("assets/main-A1.js", "text/javascript; charset=utf-8", IMMUTABLE),
    ("assets/main-B2.css", "text/css; charset=utf-8", IMMUTABLE),
    ("assets/icon-C3.svg", "image/svg+xml", IMMUTABLE),
];

fn content(name: &str) -> String {
    name.repeat(500)
}

fn archive() -> &'static [u8] {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
    for (name, ..) in FILES {
        let (mut header, content) = (tar::Header::new_ustar(), content(name));
        header.set_size(content.len() as u64);
        archive.append_data(&mut header, name, content.as_bytes()).unwrap();
    }
    archive.into_inner().unwrap().finish().unwrap().leak()
}

#[tokio::test(flavor = "multi_thread")]
async fn its_files_are_served_without_a_key_and_run_nothing_else() {
    let api = Api::with(|settings| {
        settings.console = Console::new(archive(), true);
        settings.keys = Keys::new(Some("full".into()), None, None);
    })
    .await;
    let policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data: http: https:; connect-src 'self'; \
                  worker-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
    let pages = ["/dashboard", "/dashboard/", "/dashboard?tour"].map(|path| (path.to_owned(), FILES[0]));
    for (path, (name, kind, caching)) in
        FILES.map(|file| (format!("/dashboard/{}", file.0), file)).into_iter().chain(pages)
    {
        let answer = api.get(&path).await;
        assert_eq!((answer.status.as_u16(), answer.text()), (200, content(name).as_str()), "{path}");
        let names =
            ["content-type", "cache-control", "content-security-policy", "x-content-type-options", "referrer-policy"];
        let headers = names.map(|name| answer.headers[name].to_str().unwrap());
        assert_eq!(headers, [kind, caching, policy, "nosniff", "no-referrer"], "{path}");

        let compressed =
            api.send(Request::get(&path).header("accept-encoding", "gzip").body(Body::empty()).unwrap()).await;
        let mut text = String::new();
        GzDecoder::new(&compressed.bytes[..]).read_to_string(&mut text).unwrap();
        assert_eq!((compressed.headers["content-encoding"].to_str().unwrap(), text), ("gzip", content(name)));
    }
    for path in ["/dashboard/assets", "/dashboard/assets/main-A0.js", "/dashboard/../Cargo.toml"] {
        let answer = api.get(path).await;
        assert_eq!((answer.failure().0, answer.headers.get("cache-control")), (404, None), "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_console_that_is_not_there_says_why() {
    for (console, want, advice) in [
        (Console::default(), 501, "make build"),
        (Console::new(archive(), false), 404, "service.enable_static_content"),
        (Console::new(&archive()[..40], true), 500, "could not be unpacked"),
    ] {
        let (status, text) = Api::with(|settings| settings.console = console).await.get("/dashboard").await.failure();
        assert!(status == want && text.contains(advice), "{status} {text}");
    }
}

#[test]
fn the_program_serves_the_console_that_it_was_built_with_and_logs_where() {
    let is_built_in = std::fs::metadata(env!("QUIVER_CONSOLE")).unwrap().len() > 0;
    for (is_enabled, status) in [("true", if is_built_in { 200 } else { 501 }), ("false", 404)] {
        let folder = tempfile::tempdir().unwrap();
        let server = Server::start(folder.path(), &[("SERVICE__ENABLE_STATIC_CONTENT", is_enabled)]);
        assert_eq!(server.get("/dashboard").status(), status);
        let logged = server.event("serving the console").map(|event| event["url"].as_str().unwrap().to_owned());
        assert_eq!(logged, (status == 200).then(|| server.url("/dashboard")));
    }
}
