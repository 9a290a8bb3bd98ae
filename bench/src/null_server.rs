//! The null server: a gRPC server that stores nothing and returns an empty message for every call.
//!
//! The calibration runs it as a child process, through the hidden `nothing` subcommand.

use std::convert::Infallible;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use kelson_proto::etcdserverpb::TxnRequest;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use tokio::net::TcpListener;
use tonic::transport::{Channel, Endpoint};

/// A server that answers every call with an empty message, until it is killed. Reads only once the one at
/// port `asked` has answered something else, if there is one.
pub async fn serve(port: u16, asked: Option<u16>) -> anyhow::Result<()> {
    let listener = TcpListener::bind(("127.0.0.1", port)).await?;
    let asked = asked
        .map(|port| Endpoint::from_shared(format!("http://127.0.0.1:{port}")))
        .transpose()?
        .map(|endpoint| KvClient::new(endpoint.tcp_nodelay(true).connect_lazy()));
    let mut connections = tokio::task::JoinSet::new();
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let asked = asked.clone();
        connections.spawn(async move {
            let answer = service_fn(move |request| respond(request, asked.clone()));
            // The client's business if it breaks off.
            let _ = Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), answer).await;
        });
    }
}

async fn respond(
    request: Request<Incoming>,
    asked: Option<KvClient<Channel>>,
) -> Result<Response<BoxBody<Bytes, Infallible>>, Infallible> {
    let is_read = request.uri().path().ends_with("/Range");
    // Read whole, as any server has to.
    let _ = request.into_body().collect().await;
    if let Some(mut asked) = asked.filter(|_| is_read) {
        // It answers as long as the calibration takes.
        let _ = asked.txn(TxnRequest::default()).await;
    }
    Ok(empty_reply())
}

/// A unary call's reply in which no field is set.
pub fn empty_reply() -> Response<BoxBody<Bytes, Infallible>> {
    let trailers = async {
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from_static("0"));
        Some(Ok(trailers))
    };
    // Not compressed, of no length.
    let body = Full::new(Bytes::from_static(&[0; 5])).with_trailers(trailers);
    let mut response = Response::new(body.boxed());
    response.headers_mut().insert("content-type", HeaderValue::from_static("application/grpc"));
    response
}
