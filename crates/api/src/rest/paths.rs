//! Rewrites the path of a request before it is routed.
//!
//! The router chooses a route by the path alone, and prefers a fixed segment to a parameter. So `GET /collections/c/points/search`
//! would reach the route of searches, which has no `GET`, instead of the point whose id is `search`. The router compares paths before
//! it decodes them, so such a segment is percent-encoded here: then only the parameter matches it, and has the same value.

use axum::extract::Request;
use axum::http::{Method, Uri};

/// The routes that end with a fixed segment, each with a method that it lacks and that the route with a parameter there has.
pub(super) struct Paths {
    hiding: Vec<(Method, &'static str)>,
}

impl Paths {
    /// `routes`: the path and the method of every operation.
    pub(super) fn new(routes: &[(&'static str, Method)]) -> Paths {
        let mut hiding = Vec::new();
        for (general, method) in routes.iter().filter(|(path, _)| path.ends_with('}')) {
            let hides = |fixed: &&'static str| matches(general, fixed) && !routes.contains(&(*fixed, method.clone()));
            hiding.extend(routes.iter().map(|(path, _)| *path).filter(hides).map(|fixed| (method.clone(), fixed)));
        }
        Paths { hiding }
    }

    /// The request with the path that the router has to see.
    pub(super) fn rewrite(&self, mut request: Request) -> Request {
        let normal = normal_path(request.uri().path());
        let escaped = self.escaped(request.method(), normal.as_deref().unwrap_or(request.uri().path()));
        if let Some(path) = escaped.or(normal) {
            let path_and_query = match request.uri().query() {
                Some(query) => format!("{path}?{query}"),
                None => path,
            };
            if let Ok(uri) = path_and_query.parse::<Uri>() {
                *request.uri_mut() = uri;
            }
        }
        request
    }

    /// `path` with the first letter of its last segment percent-encoded; `None` if no other route hides the one that is meant.
    fn escaped(&self, method: &Method, path: &str) -> Option<String> {
        let method = if method == Method::HEAD { &Method::GET } else { method };
        self.hiding.iter().find(|(lacking, route)| lacking == method && matches(route, path))?;
        let (parent, last) = path.rsplit_once('/')?;
        let (first, rest) = last.split_at_checked(1)?;
        Some(format!("{parent}/%{:02X}{rest}", first.bytes().next()?))
    }
}

/// Whether a path fits a route, in which `{name}` stands for any segment.
fn matches(route: &str, path: &str) -> bool {
    let mut segments = path.rsplit('/');
    route.rsplit('/').all(|wanted| segments.next().is_some_and(|segment| wanted.starts_with('{') || wanted == segment))
        && segments.next().is_none()
}

/// `path` without duplicate and trailing slashes; `None` if it has none.
fn normal_path(path: &str) -> Option<String> {
    let is_normal = path == "/" || (path.starts_with('/') && !path.ends_with('/') && !path.contains("//"));
    if is_normal {
        return None;
    }
    let mut normal = String::with_capacity(path.len());
    for part in path.split('/').filter(|part| !part.is_empty()) {
        normal.push('/');
        normal.push_str(part);
    }
    Some(if normal.is_empty() { "/".to_owned() } else { normal })
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::body::{self, Body};
    use axum::extract::MatchedPath;
    use axum::routing::{MethodFilter, on};
    use tower::ServiceExt;

    use super::*;
    use crate::rest::table::operations;

    #[test]
    fn duplicate_and_trailing_slashes_are_removed() {
        let cases = [
            ("/", None),
            ("/collections/a", None),
            ("/collections/a/", Some("/collections/a")),
            ("//collections///a//", Some("/collections/a")),
            ("//", Some("/")),
            ("", Some("/")),
            ("/collections/a%2F%2F", None),
        ];
        for (path, want) in cases {
            assert_eq!(normal_path(path).as_deref(), want, "{path}");
        }
    }

    #[tokio::test]
    async fn every_operation_is_reached_when_its_parameters_are_names_of_routes() {
        let routes: Vec<_> = operations().into_iter().map(|one| (one.path, one.method)).collect();
        let router = routes.iter().fold(Router::new(), |router, (path, method)| {
            let tell = async |matched: MatchedPath| matched.as_str().to_owned();
            router.route(path, on(MethodFilter::try_from(method.clone()).unwrap(), tell))
        });
        let words = routes.iter().flat_map(|(path, _)| path.split('/'));
        let words: std::collections::BTreeSet<_> =
            words.filter(|word| !word.is_empty() && !word.starts_with('{')).collect();
        let (router, paths): (Router, _) = (router.with_state(()), Paths::new(&routes));
        for (route, method) in &routes {
            for word in &words {
                let path: Vec<_> =
                    route.split('/').map(|part| if part.starts_with('{') { *word } else { part }).collect();
                let request = Request::builder().method(method).uri(path.join("/")).body(Body::empty()).unwrap();
                let response = router.clone().oneshot(paths.rewrite(request)).await.unwrap();
                assert_eq!(body::to_bytes(response.into_body(), 200).await.unwrap(), route, "{method} with {word}");
            }
        }
    }
}
