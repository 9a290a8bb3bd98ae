//! [`Call`]: one gRPC call on behalf of a JSON client, which its deadline or a shutdown can interrupt.

use futures::FutureExt;
use futures::future::BoxFuture;
use http::{HeaderMap, Method, Request};
use http_body_util::BodyExt;
use kelson_shared::rpc::errors::ClientError;
use tokio::time::Instant;

use super::failure::Failure;
use super::json::schema::Signature;
use super::requests::{Input, Requests};
use super::responses::{Piece, Responses};
use super::{Gateway, metadata};
use crate::rpc::fairness::Source;
use crate::rpc::grpc::timeout;

/// A call that the router has accepted or refused. Dropping it cancels the call.
pub(super) struct Call {
    responses: Responses,
    interruption: Interruption,
}

impl Call {
    /// Reads the first request from `input` and calls the router. The router's errors come from
    /// [`next`](Self::next).
    pub(crate) async fn start(
        gateway: &Gateway,
        signature: &'static Signature,
        headers: &HeaderMap,
        input: Input,
    ) -> Result<Self, Failure> {
        let mut interruption = Interruption::new(gateway, signature, headers)?;
        let source = source(gateway);
        let body = interruption
            .guard(Requests::open(input, signature, gateway.json_bytes_max, Some(source)))
            .await??;
        let mut request = Request::new(body.boxed_unsync());
        request.extensions_mut().insert(gateway.peer.clone());
        *request.method_mut() = Method::POST;
        *request.headers_mut() = metadata::forwarded(headers);
        let response = interruption.guard(gateway.router.begin(Some(signature.rpc), request)).await?;
        Ok(Self { responses: Responses::new(signature, response), interruption })
    }

    /// Returns the next piece of JSON, or `None` once the call has succeeded. An error ends the call.
    pub(crate) async fn next(&mut self) -> Result<Option<Piece>, Failure> {
        if self.responses.is_complete() {
            return Ok(None);
        }
        self.interruption.guard(self.responses.next()).await?
    }
}

/// Returns the connection of the client that `gateway` serves, as fairness knows it.
pub(super) fn source(gateway: &Gateway) -> Source {
    Source {
        fairness: gateway.router.member().fairness.clone(),
        connection: gateway.peer.connection().clone(),
    }
}

/// What ends a call early.
struct Interruption {
    deadline: Option<Instant>,
    /// Resolves at the deadline, or when a shutdown begins and the call is endless.
    error: BoxFuture<'static, ClientError>,
}

impl Interruption {
    fn new(gateway: &Gateway, signature: &Signature, headers: &HeaderMap) -> Result<Self, ClientError> {
        let deadline = timeout::of(headers)?.and_then(|timeout| Instant::now().checked_add(timeout));
        let drain = signature.rpc.is_endless().then(|| gateway.drain.clone());
        let error = async move {
            tokio::select! {
                Some(()) = async { tokio::time::sleep_until(deadline?).await; Some(()) } => ClientError::ContextDeadlineExceeded,
                Some(()) = async { drain?.cancelled().await; Some(()) } => ClientError::Stopped,
                else => std::future::pending().await,
            }
        };
        Ok(Self { deadline, error: error.boxed() })
    }

    /// Runs `step` unless the call is interrupted first. Must not be called again after an error.
    async fn guard<T>(&mut self, step: impl Future<Output = T>) -> Result<T, ClientError> {
        // The timer rounds up to a millisecond, in which an expired call could still write.
        if self.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            return Err(ClientError::ContextDeadlineExceeded);
        }
        tokio::select! {
            biased;
            error = &mut self.error => Err(error),
            output = step => Ok(output),
        }
    }
}
