//! An operation of the API: a method on a path, with what it needs of its caller, its handler and its OpenAPI
//! description, and the gRPC methods that do the same.
//!
//! The schemas in the document ([`super::openapi`]) are those of the handler's own types, so they cannot differ. A
//! handler whose types have no schema does not compile.

use std::marker::PhantomData;

use axum::handler::Handler;
use axum::http::Method;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, MethodRouter, on};
use quiver_service::Need;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::DeserializeOwned;

use super::Rest;
use super::call::{BodyCall, Call};
use super::envelope::{Envelope, Success};

/// Makes the schema of one type.
pub(super) type SchemaOf = fn(&mut SchemaGenerator) -> Schema;

/// The body of an operation's requests.
#[derive(Clone, Copy)]
pub(super) enum RequestBody {
    None,
    Json(SchemaOf),
    /// A form with one file, by the name of its field.
    File(&'static str),
}

/// The body of an operation's successful responses.
#[derive(Clone, Copy)]
pub(super) enum Answers {
    /// A result in the envelope.
    Enveloped(SchemaOf),
    /// JSON without an envelope.
    Bare(SchemaOf),
    /// A text of this content type.
    Text(&'static str),
    File,
}

/// One method on one path.
pub(super) struct Operation {
    pub need: Need,
    pub method: Method,
    pub path: &'static str,
    /// Its name in generated clients.
    pub id: &'static str,
    /// Its section of the document.
    pub tag: &'static str,
    pub summary: &'static str,
    /// Names of members of [`super::call::Params`].
    pub query: &'static [&'static str],
    pub body: RequestBody,
    pub answers: Answers,
    /// Statuses beyond those of every operation of its kind.
    pub statuses: &'static [u16],
    /// Whether it begins a task, whose id a 202 has.
    pub begins_task: bool,
    pub is_deprecated: bool,
    /// As gRPC requests name them: `/package.Service/Name`.
    pub grpc: Vec<&'static str>,
    handler: Box<dyn FnOnce(MethodFilter) -> MethodRouter<Rest> + Send>,
}

impl Operation {
    /// An operation with the handler `endpoint`.
    pub(super) fn new<E: Endpoint<Shape>, Shape>(
        need: Need,
        method: Method,
        path: &'static str,
        id: &'static str,
        summary: &'static str,
        endpoint: E,
    ) -> Operation {
        Operation {
            need,
            method,
            path,
            id,
            tag: "",
            summary,
            query: &[],
            body: E::BODY,
            answers: endpoint.answers(),
            statuses: &[],
            begins_task: false,
            is_deprecated: false,
            grpc: Vec::new(),
            handler: Box::new(move |filter| endpoint.route(filter)),
        }
    }

    /// Also over gRPC, by this method.
    pub(super) fn grpc(mut self, method: &'static str) -> Operation {
        self.grpc.push(method);
        self
    }

    /// With these query parameters.
    pub(super) fn query(self, query: &'static [&'static str]) -> Operation {
        Operation { query, ..self }
    }

    /// In this section.
    pub(super) fn tag(self, tag: &'static str) -> Operation {
        Operation { tag, ..self }
    }

    /// With an uploaded file as its body.
    pub(super) fn file(self, name: &'static str) -> Operation {
        Operation { body: RequestBody::File(name), ..self }
    }

    /// With a JSON body whose type is not in the handler's signature.
    pub(super) fn json(self, schema: SchemaOf) -> Operation {
        Operation { body: RequestBody::Json(schema), ..self }
    }

    /// With further statuses.
    pub(super) fn statuses(self, statuses: &'static [u16]) -> Operation {
        Operation { statuses, ..self }
    }

    /// Begins a task, whose id a 202 has.
    pub(super) fn begins_task(self) -> Operation {
        Operation { begins_task: true, ..self }
    }

    /// Still supported, for older clients.
    pub(super) fn deprecated(self) -> Operation {
        Operation { is_deprecated: true, ..self }
    }

    /// Changes the route, for example to add a layer.
    pub(super) fn map_route(
        self,
        change: impl FnOnce(MethodRouter<Rest>) -> MethodRouter<Rest> + Send + 'static,
    ) -> Operation {
        let handler = self.handler;
        Operation { handler: Box::new(move |filter| change(handler(filter))), ..self }
    }

    /// The path and its route.
    pub(super) fn into_route(self) -> (&'static str, MethodRouter<Rest>) {
        // All methods of the table have a filter.
        let filter = MethodFilter::try_from(self.method).unwrap_or(MethodFilter::TRACE);
        (self.path, (self.handler)(filter))
    }
}

/// A handler of an operation. `Shape` only distinguishes the implementations.
pub(super) trait Endpoint<Shape>: Sized + Send + 'static {
    /// The body of its requests.
    const BODY: RequestBody;

    /// The body of its successful responses.
    fn answers(&self) -> Answers;

    /// The route for the methods of `filter`.
    fn route(self, filter: MethodFilter) -> MethodRouter<Rest>;
}

/// Handlers of requests without a body.
pub(super) struct OfCall<P, T>(PhantomData<fn(P) -> T>);

impl<F, Fut, P, T> Endpoint<OfCall<P, T>> for F
where
    F: Fn(Call<P>) -> Fut + Clone + Send + Sync + 'static,
    Fut: Future<Output = Envelope<T>> + Send + 'static,
    P: DeserializeOwned + Send + 'static,
    T: JsonSchema + 'static,
{
    const BODY: RequestBody = RequestBody::None;

    fn answers(&self) -> Answers {
        Answers::Enveloped(SchemaGenerator::subschema_for::<T>)
    }

    fn route(self, filter: MethodFilter) -> MethodRouter<Rest> {
        on(filter, self)
    }
}

/// Handlers of requests with a JSON body.
pub(super) struct OfBody<P, B, T>(PhantomData<fn(P, B) -> T>);

impl<F, Fut, P, B, T> Endpoint<OfBody<P, B, T>> for F
where
    F: Fn(BodyCall<P, B>) -> Fut + Clone + Send + Sync + 'static,
    Fut: Future<Output = Envelope<T>> + Send + 'static,
    P: DeserializeOwned + Send + 'static,
    B: DeserializeOwned + JsonSchema + Send + 'static,
    T: JsonSchema + 'static,
{
    const BODY: RequestBody = RequestBody::Json(SchemaGenerator::subschema_for::<B>);

    fn answers(&self) -> Answers {
        Answers::Enveloped(SchemaGenerator::subschema_for::<T>)
    }

    fn route(self, filter: MethodFilter) -> MethodRouter<Rest> {
        on(filter, self)
    }
}

/// A handler whose signature does not have the type of its response, with that response's description.
pub(super) struct Plain<H>(pub Answers, pub H);

/// Any axum handler; `X` is axum's own marker.
pub(super) struct OfAny<X>(PhantomData<fn(X)>);

impl<H, X> Endpoint<OfAny<X>> for Plain<H>
where
    H: Handler<X, Rest>,
    X: Send + 'static,
{
    const BODY: RequestBody = RequestBody::None;

    fn answers(&self) -> Answers {
        self.0
    }

    fn route(self, filter: MethodFilter) -> MethodRouter<Rest> {
        on(filter, self.1)
    }
}

impl<T> IntoResponse for Success<T> {
    fn into_response(self) -> Response {
        self.into_inner()
    }
}
