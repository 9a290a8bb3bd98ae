//! The standard gRPC health service.

use kelson_launcher::in_time;
use kelson_launcher::replies::Replies;
use kelson_proto::health::{
    HealthCheckRequest, HealthListRequest, HealthListResponse, health_check_response::ServingStatus,
};
use tonic::Code;

use crate::api::harness::Cluster;

#[tokio::test]
async fn the_server_as_a_whole_is_serving() {
    let cluster = Cluster::single().await;
    let reply =
        cluster.client(0).health().check(HealthCheckRequest::default()).await.expect("check succeeds");
    assert_eq!(reply.into_inner().status(), ServingStatus::Serving);
}

#[tokio::test]
async fn a_named_service_is_not_found() {
    let cluster = Cluster::single().await;
    let request = HealthCheckRequest { service: "etcdserverpb.KV".into() };
    let status = cluster.client(0).health().check(request).await.expect_err("no such service");
    assert_eq!(status.code(), Code::NotFound);
}

#[tokio::test]
async fn watching_answers_at_once() {
    let cluster = Cluster::single().await;
    let mut health = cluster.client(0).health();
    let mut replies = Replies::of(async move { health.watch(HealthCheckRequest::default()).await });
    let reply = in_time("the first answer", replies.next()).await.expect("no failure").expect("no end");
    assert_eq!(reply.status(), ServingStatus::Serving);
}

#[tokio::test]
async fn the_list_has_the_server_as_a_whole() {
    let cluster = Cluster::single().await;
    let mut grpc = tonic::client::Grpc::new(cluster.client(0).channel());
    grpc.ready().await.expect("a connection");
    let path = http::uri::PathAndQuery::from_static("/grpc.health.v1.Health/List");
    let listing =
        grpc.unary(tonic::Request::new(HealthListRequest {}), path, tonic_prost::ProstCodec::default());
    let HealthListResponse { statuses } = listing.await.expect("a list").into_inner();
    let statuses: Vec<_> = statuses.iter().map(|(name, reply)| (name.as_str(), reply.status())).collect();
    assert_eq!(statuses, [("", ServingStatus::Serving)]);
}
