//! Metrics of gRPC calls. Every series exists from startup, because alert rules divide by them.

use std::sync::atomic::Ordering;

use kelson_shared::base::metrics_text::Text;

use crate::rpc::grpc::metrics::{CODES, GrpcMeters, MethodMeters};

/// Writes them. `extensive`: how long calls took, too (`--metrics=extensive`).
pub(super) fn write(text: &mut Text, meters: &GrpcMeters, extensive: bool) {
    text.counter(
        "etcd_network_client_grpc_received_bytes_total",
        "Bytes of gRPC messages from clients.",
        meters.received_bytes.get(),
    );
    text.counter(
        "etcd_network_client_grpc_sent_bytes_total",
        "Bytes of gRPC messages to clients.",
        meters.sent_bytes.get(),
    );
    let mut family =
        text.counters("etcd_server_client_requests_total", "Calls by API version of the client.");
    for (kind, version, count) in meters.clients() {
        let labels = [("type", kind), ("client_api_version", version.as_str())];
        family.sample(&labels, count);
    }
    for (name, help, count) in [
        (
            "grpc_server_started_total",
            "Calls that began.",
            (|method| method.started.get()) as fn(&MethodMeters) -> u64,
        ),
        ("grpc_server_msg_received_total", "Messages from clients.", |method| method.received.get()),
        ("grpc_server_msg_sent_total", "Messages to clients.", |method| method.sent.get()),
    ] {
        let mut family = text.counters(name, help);
        for (labels, method) in labelled(meters) {
            family.sample(&labels, count(method));
        }
    }
    handled(text, meters);
    if extensive {
        let mut family = text.histograms("grpc_server_handling_seconds", "How long calls took.");
        for (labels, method) in labelled(meters) {
            family.histogram(&labels, &method.handling);
        }
    }
}

fn handled(text: &mut Text, meters: &GrpcMeters) {
    let mut family = text.counters("grpc_server_handled_total", "Calls that ended, by status.");
    for ([kind, service, method], counts) in labelled(meters) {
        for (code, count) in CODES.iter().zip(&counts.handled) {
            let labels = [kind, service, method, ("grpc_code", *code)];
            family.sample(&labels, count.load(Ordering::Relaxed));
        }
    }
}

type Labels = [(&'static str, &'static str); 3];

fn labelled(meters: &GrpcMeters) -> impl Iterator<Item = (Labels, &MethodMeters)> {
    meters.counted().map(|(rpc, counts)| {
        let labels = [
            ("grpc_type", rpc.shape().name()),
            ("grpc_service", rpc.service()),
            ("grpc_method", rpc.method()),
        ];
        (labels, counts)
    })
}
