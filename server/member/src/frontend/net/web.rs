//! [`Web`]: dispatches the plain HTTP requests of a client listener, in the order of etcd's
//! `server/embed/serve.go`: the rules for web pages, `OPTIONS`, and then the gateway or an endpoint. The
//! status page gets no CORS headers, so that no other origin can read it.

use http::{Method, Request, Response};
use kelson_shared::base::reply::Reply;
use kelson_shared::config::http::HttpSettings;
use kelson_shared::tls::Certificates;

use super::request_body::RequestBody;
use crate::api::router::Router;
use crate::frontend::gateway::{self, Gateway, GatewayBody, Session};
use crate::frontend::http::access::{self, Arrival};
use crate::frontend::http::{Endpoints, Surface, path};
use crate::frontend::status_page::{self, StatusPage};

/// What a member's client listeners serve besides gRPC and the endpoints.
pub(crate) struct Web {
    settings: HttpSettings,
    router: Router,
    gateway: Gateway,
    status_page: StatusPage,
}

impl Web {
    /// Serves `status_page` and `gateway`, each if `settings` enable it.
    pub(crate) fn new(
        settings: HttpSettings,
        router: Router,
        gateway: Gateway,
        status_page: StatusPage,
    ) -> Self {
        Self { settings, router, gateway, status_page }
    }

    /// Returns the member's gRPC service.
    pub(super) fn router(&self) -> &Router {
        &self.router
    }

    /// Returns what the member knows about certificates.
    pub(super) fn certificates(&self) -> &Certificates {
        self.status_page.certificates()
    }

    /// Returns the member's `--max-request-bytes`.
    pub(super) fn max_request_bytes(&self) -> usize {
        self.gateway.max_request_bytes()
    }

    /// Returns the response to a request whose `Host` or `Origin` is refused, be it gRPC or plain HTTP.
    pub(super) fn refuse<B>(&self, arrival: &Arrival, request: &Request<B>) -> Option<Reply> {
        access::refuse(&self.settings, arrival, request)
    }

    /// Responds to one request that has passed [`Self::refuse`]. `has_grpc` says whether its listener
    /// also serves gRPC. If the response accepts a WebSocket, the caller must run the session.
    pub(super) async fn answer(
        &self,
        endpoints: &Endpoints,
        has_grpc: bool,
        request: Request<RequestBody>,
    ) -> (Response<GatewayBody>, Option<Session>) {
        if self.settings.status_page && status_page::owns(request.uri().path()) {
            let serves_keys = has_grpc || self.settings.gateway;
            let reply = self.status_page.answer(request, serves_keys).await;
            return (reply.map(gateway::boxed), None);
        }
        let origin = access::allowed_origin(&self.settings.origins, request.headers());
        let (mut response, session) = if request.method() == Method::OPTIONS {
            (Reply::default().map(gateway::boxed), None)
        } else if let Some(redirect) = path::redirect(request.uri()) {
            (redirect.map(gateway::boxed), None)
        } else if self.settings.gateway && gateway::owns(request.uri().path()) {
            self.gateway.answer(request).await
        } else {
            let reply = endpoints.answer(Surface::Client, &request).await;
            (reply.map(gateway::boxed), None)
        };
        access::add_cors_headers(&self.settings.origins, origin, response.headers_mut());
        (response, session)
    }
}

/// Responds to a request on a listener that has only the endpoints.
pub(super) async fn answer_endpoint(
    endpoints: &Endpoints,
    surface: Surface,
    request: &Request<RequestBody>,
) -> Reply {
    // Go's HTTP server responds to this itself.
    if request.method() == Method::OPTIONS && request.uri() == "*" {
        return Reply::default();
    }
    match path::redirect(request.uri()) {
        Some(redirect) => redirect,
        None => endpoints.answer(surface, request).await,
    }
}
