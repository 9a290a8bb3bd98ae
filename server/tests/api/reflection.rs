//! gRPC server reflection, which etcd does not serve.

use futures::TryStreamExt;
use kelson_launcher::in_time;
use kelson_proto::reflection::ServerReflectionRequest;
use kelson_proto::reflection::server_reflection_client::ServerReflectionClient;
use kelson_proto::reflection::server_reflection_request::MessageRequest;
use kelson_proto::reflection::server_reflection_response::MessageResponse;
use prost::Message;
use prost_types::FileDescriptorProto;

use crate::api::differences::Difference;
use crate::api::harness::Cluster;

#[tokio::test]
async fn reflection_describes_the_api_with_etcds_types() {
    let cluster = Cluster::single().await;
    let requests = [
        MessageRequest::ListServices(String::new()),
        MessageRequest::FileContainingSymbol("v3lockpb.Lock.Unlock".into()),
        MessageRequest::FileByFilename("nothing.proto".into()),
    ]
    .map(|request| ServerReflectionRequest { host: String::new(), message_request: Some(request) });
    let mut client = ServerReflectionClient::new(cluster.client(0).channel());
    let stream = client.server_reflection_info(futures::stream::iter(requests)).await;
    if !Difference::Reflection.applies() {
        assert_eq!(stream.expect_err("etcd has no reflection").code(), tonic::Code::Unimplemented);
        return;
    }
    let responses = stream.expect("a stream").into_inner().map_ok(|response| response.message_response);
    let responses: Vec<_> = in_time("the responses", responses.try_collect()).await.expect("no error");
    let [
        Some(MessageResponse::ListServicesResponse(list)),
        Some(MessageResponse::FileDescriptorResponse(files)),
        Some(MessageResponse::ErrorResponse(error)),
    ] = &responses[..]
    else {
        panic!("{responses:?}");
    };
    assert!(list.service.iter().any(|service| service.name == "etcdserverpb.KV"));
    assert_eq!(error.error_code, tonic::Code::NotFound as i32);

    let files = files.file_descriptor_proto.iter();
    let files: Vec<_> =
        files.map(|file| FileDescriptorProto::decode(&file[..]).expect("a descriptor")).collect();
    let names: Vec<_> = files.iter().map(FileDescriptorProto::name).collect();
    assert_eq!(names, ["v3lock.proto", "rpc.proto", "auth.proto", "kv.proto"]);
    let range = files[1].message_type.iter().find(|message| message.name() == "RangeResponse");
    assert_eq!(range.expect("it is declared").field[1].type_name(), ".mvccpb.KeyValue");
}
