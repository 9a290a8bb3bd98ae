//! `docs/monitoring.md`: the spans that a collector receives.

use std::sync::Arc;

use kelson_launcher::eventually;
use kelson_proto::etcdserverpb as pb;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::trace::v1::Span;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Server};
use tonic::{Request, Response, Status};

use crate::daemon::process::{Daemon, Ports};

const VALUE: &str = "a-secret-value";

#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<ExportTraceServiceRequest>>>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        self.0.lock().push(request.into_inner());
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Collector {
    fn serve(&self, port: u16) -> JoinSet<()> {
        let incoming = TcpIncoming::bind(([127, 0, 0, 1], port).into()).expect("a free port");
        let serving = Server::builder().serve_with_incoming(TraceServiceServer::new(self.clone()), incoming);
        JoinSet::from_iter([async { serving.await.expect("to serve") }])
    }

    fn spans(&self) -> Vec<Span> {
        let resources = self.0.lock().clone().into_iter().flat_map(|batch| batch.resource_spans);
        resources.flat_map(|resource| resource.scope_spans).flat_map(|scope| scope.spans).collect()
    }

    /// Returns the spans below `parent` in the order of their start, as `name(children)`.
    fn tree(&self, parent: &[u8]) -> String {
        let mut children: Vec<_> =
            self.spans().into_iter().filter(|span| span.parent_span_id == parent).collect();
        children.sort_by_key(|span| span.start_time_unix_nano);
        let show = |span: &Span| format!("{}({})", span.name, self.tree(&span.span_id)).replace("()", "");
        children.iter().map(show).collect::<Vec<_>>().join(" ")
    }
}

async fn start(scratch: &std::path::Path, collector: u16, more: &[&str]) -> (Daemon, KvClient<Channel>) {
    let ports = Ports::free();
    let mut flags = ports.flags(scratch);
    flags.push(format!("--distributed-tracing-address=127.0.0.1:{collector}"));
    flags.extend(["--enable-distributed-tracing"].iter().chain(more).map(|flag| (*flag).to_owned()));
    let mut daemon = Daemon::start(&flags, &[]);
    daemon.line("ready to serve client requests").await;
    let kv = KvClient::connect(format!("http://127.0.0.1:{}", ports.client)).await;
    (daemon, kv.expect("a member"))
}

fn put() -> pb::PutRequest {
    pb::PutRequest { key: "traced-key".into(), value: VALUE.into(), ..Default::default() }
}

/// Returns `message` as a call below the client's span whose id is 8 times `byte`.
fn below<T>(byte: u8, flags: &str, message: T) -> Request<T> {
    let (mut request, byte) = (Request::new(message), format!("{byte:02x}"));
    let parent = format!("00-{}-{}-{flags}", byte.repeat(16), byte.repeat(8));
    request.metadata_mut().insert("traceparent", parent.parse().expect("ASCII"));
    request
}

#[tokio::test]
async fn a_sampled_call_continues_its_clients_trace_with_its_stages_and_without_values() {
    let (scratch, collector, port) =
        (tempfile::tempdir().unwrap(), Collector::default(), Ports::free().client);
    let _serving = collector.serve(port);
    let (daemon, mut kv) = start(scratch.path(), port, &["--worker-threads=2"]).await;
    let range = |revision| pb::RangeRequest { key: "traced-key".into(), revision, ..Default::default() };
    let txn = pb::TxnRequest {
        success: vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put())) }],
        ..Default::default()
    };
    kv.put(below(1, "01", put())).await.unwrap();
    kv.range(below(2, "01", range(0))).await.unwrap();
    kv.txn(below(3, "01", txn)).await.unwrap();
    kv.range(below(4, "01", range(999))).await.unwrap_err();
    kv.put(below(5, "00", put())).await.unwrap();
    kv.put(below(6, "malformed", put())).await.unwrap();
    kv.put(put()).await.unwrap();
    drop(kv);
    // A graceful shutdown sends the last batch.
    daemon.stop().await;

    assert_eq!(collector.tree(&[1; 8]), "etcdserverpb.KV/Put(put(queue forward commit apply))");
    assert_eq!(collector.tree(&[2; 8]), "etcdserverpb.KV/Range(range(read_barrier))");
    assert_eq!(collector.tree(&[3; 8]), "etcdserverpb.KV/Txn(txn(queue forward commit apply))");
    let spans = collector.spans();
    assert!(spans.iter().all(|span| span.trace_id[0] <= 4 && span.trace_id == [span.trace_id[0]; 16]));
    let failed =
        spans.iter().filter_map(|span| Some((span.trace_id[0], span.status.as_ref()?.message.as_str())));
    assert_eq!(failed.filter(|(_, message)| !message.is_empty()).collect::<Vec<_>>(), [(4, "OutOfRange")]);
    let all = format!("{:?}", collector.0.lock());
    assert!(all.contains("traced-key") && all.contains("\"etcd\"") && !all.contains(VALUE), "{all}");
}

#[tokio::test]
async fn a_collector_that_hangs_or_is_gone_costs_only_spans() {
    let (scratch, collector, port) =
        (tempfile::tempdir().unwrap(), Collector::default(), Ports::free().client);
    let hung = tokio::net::TcpListener::bind(("127.0.0.1", port)).await.unwrap();
    let flags = ["--distributed-tracing-sampling-rate=1000000", "--unsafe-no-fsync"];
    let (mut daemon, mut kv) = start(scratch.path(), port, &flags).await;
    // Their spans overflow the queue.
    for _ in 0..30 {
        let puts = (0..100).map(|_| async { kv.clone().put(put()).await.expect("a put") });
        futures::future::join_all(puts).await;
    }
    daemon.line("cannot export spans; dropping them until the collector responds").await;
    drop(hung);
    let _serving = collector.serve(port);
    eventually("spans", async || {
        kv.put(put()).await.expect("a put");
        collector.spans().iter().any(|span| span.name == "commit")
    })
    .await;
    daemon.line("exporting spans again").await;
}
