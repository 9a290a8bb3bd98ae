//! The gateway over plain HTTP: a POST whose body has the requests, and whose response has the results.
//!
//! The response begins with the first result, so that an error before it determines the HTTP status. If a
//! call fails after a part of a message has been sent, the response is aborted. An empty body is the empty
//! message.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Body, Frame};
use kelson_shared::rpc::errors::ClientError;

use super::call::Call;
use super::failure::Failure;
use super::json::schema::Signature;
use super::responses::Piece;
use super::{Gateway, GatewayBody, boxed};
use crate::rpc::grpc::decode::too_large;

/// Calls the RPC of `signature` with the body of `request`.
pub(super) async fn answer<B>(
    gateway: &Gateway,
    signature: &'static Signature,
    request: Request<B>,
) -> Response<GatewayBody>
where
    B: Body<Data = Bytes> + Send + Unpin + 'static,
{
    let (parts, body) = request.into_parts();
    let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    if !signature.streams_requests() && announced > gateway.json_bytes_max {
        return refusal(&too_large(announced, gateway.json_bytes_max).into());
    }
    let input = body.into_data_stream().map_err(|_| ClientError::ContextCanceled);
    let mut call = match Call::start(gateway, signature, &parts.headers, input.fuse().boxed()).await {
        Ok(call) => call,
        Err(failure) => return refusal(&failure),
    };
    let (status, body) = match call.next().await {
        Ok(Some(piece)) if piece.is_last && !signature.streams_responses() => {
            (StatusCode::OK, boxed(Full::new(piece.json)))
        }
        Ok(Some(piece)) => (StatusCode::OK, streamed(piece, call)),
        Ok(None) => (StatusCode::OK, chunked(Bytes::new())),
        Err(failure) if signature.streams_responses() => {
            (failure.http_status(), chunked(failure.to_line().into()))
        }
        Err(failure) => return refusal(&failure),
    };
    json_response(status, body)
}

/// The response to a unary call that failed, or to a request that started no call.
pub(super) fn refusal(failure: &Failure) -> Response<GatewayBody> {
    let mut response = json_response(failure.http_status(), boxed(Full::from(failure.to_json())));
    if let Some(Ok(challenge)) = failure.challenge().map(HeaderValue::from_str) {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
    }
    response
}

fn json_response(status: StatusCode, body: GatewayBody) -> Response<GatewayBody> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// A complete body without a `Content-Length`. Patroni reads every response to a watch as chunked.
fn chunked(json: Bytes) -> GatewayBody {
    let frames = (!json.is_empty()).then(|| Ok(Frame::data(json)));
    StreamBody::new(stream::iter(frames)).boxed_unsync()
}

/// A body with one chunk per piece. A failure between messages is the last line. One within a message aborts
/// the response, so that the client cannot take it for complete.
fn streamed(first: Piece, call: Call) -> GatewayBody {
    let rest = stream::unfold(Some((call, first.is_last)), |state| async {
        let (mut call, is_between_messages) = state?;
        match call.next().await {
            Ok(piece) => piece.map(|piece| (Ok(piece.json), Some((call, piece.is_last)))),
            Err(failure) if is_between_messages => Some((Ok(failure.to_line().into()), None)),
            Err(failure) => Some((Err(failure), None)),
        }
    });
    StreamBody::new(stream::iter([Ok(first.json)]).chain(rest).map_ok(Frame::data)).boxed_unsync()
}
