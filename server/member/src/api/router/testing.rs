//! Lets the simulation call a [`Router`] as a named user, without a TLS connection.
//!
//! Client certificates identify its users, because tokens depend on the wall clock and on random keys.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use hyper::body::Body;
use kelson_raft::node::Node;
use kelson_shared::config::auth::AuthSettings;
use kelson_storage::error::Fault;
use tokio::sync::mpsc;
use tower::Service;

use super::Router;
use crate::api::services::{Limits, Member, near_quota, quota};
use crate::lease::LeaseKeeper;
use crate::rpc::Rpc;
use crate::rpc::grpc::encode::ReplyBody;
use crate::security::auth::{Authenticator, Peer};
use crate::watch::WatchHub;

impl<B> Service<http::Request<B>> for Router
where
    B: Body<Data = Bytes> + Send + Unpin + 'static,
{
    type Response = http::Response<ReplyBody>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        self.begin(Rpc::parse(request.uri().path()), request.map(Self::body)).map(Ok).boxed()
    }
}

/// Creates a member with `--client-cert-auth` that draws its ids from `seed`, and the receiver of its faults.
pub fn member_with_certificate_auth(
    node: Node,
    watch_hub: WatchHub,
    leases: LeaseKeeper,
    limits: Limits,
    seed: u64,
) -> (Arc<Member>, mpsc::UnboundedReceiver<Fault>) {
    let settings = AuthSettings { uses_common_name: true, ..AuthSettings::default() };
    let authenticator = Authenticator::new(&settings, None).expect("these settings name no file");
    Member::new(node, watch_hub, leases, limits, seed, authenticator)
}

/// The member's end of one connection.
#[derive(Clone, Debug)]
pub struct Link(Arc<Peer>);

impl Link {
    /// Returns a new connection whose verified certificate has `common_name`.
    pub fn new(common_name: &str) -> Self {
        Self(Arc::new(Peer::new(None, Some(common_name))))
    }

    /// Marks `request` as arriving on this connection.
    pub fn carry<B>(&self, request: &mut http::Request<B>) {
        request.extensions_mut().insert(self.0.clone());
    }
}

/// Marks `request` as arriving on a connection of its own, whose verified certificate has `common_name`.
pub fn present_certificate<B>(request: &mut http::Request<B>, common_name: &str) {
    Link::new(common_name).carry(request);
}

/// Runs the daemon's tasks for the NOSPACE alarm and for `--compact-near-quota`.
pub fn keep_space(member: Arc<Member>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        tokio::join!(biased; quota::watch(member.clone()), near_quota::run(member));
    })
}
