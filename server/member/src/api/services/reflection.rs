//! gRPC server reflection, so that tools such as `grpcurl` need no `.proto` files. It reveals only the API.
//!
//! Its calls are not counted in the metrics.

use std::collections::HashMap;
use std::sync::LazyLock;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt, TryStreamExt};
use kelson_proto::reflection as pb;
use kelson_proto::reflection::server_reflection_request::MessageRequest;
use kelson_proto::reflection::server_reflection_response::MessageResponse;
use kelson_shared::rpc::errors::{ClientError, Code};
use prost::Message;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorProto, FileDescriptorSet};

static INDEX: LazyLock<Index> = LazyLock::new(Index::new);

/// Responds to each request of a stream, in order.
pub(crate) fn info(
    requests: impl Stream<Item = Result<pb::ServerReflectionRequest, ClientError>> + Send + 'static,
) -> BoxStream<'static, Result<pb::ServerReflectionResponse, ClientError>> {
    requests.and_then(|request| std::future::ready(respond(request))).boxed()
}

fn respond(request: pb::ServerReflectionRequest) -> Result<pb::ServerReflectionResponse, ClientError> {
    let index = &*INDEX;
    let found = match &request.message_request {
        Some(MessageRequest::ListServices(_)) => Some(index.services()),
        Some(MessageRequest::FileByFilename(name)) => index.file_with_imports(name),
        Some(MessageRequest::FileContainingSymbol(symbol)) => {
            index.symbols.get(symbol).and_then(|name| index.file_with_imports(name))
        }
        // The API has no extensions.
        Some(MessageRequest::FileContainingExtension(_)) => None,
        Some(MessageRequest::AllExtensionNumbersOfType(name)) => {
            index.symbols.contains_key(name).then(|| {
                MessageResponse::AllExtensionNumbersResponse(pb::ExtensionNumberResponse {
                    base_type_name: name.clone(),
                    extension_number: Vec::new(),
                })
            })
        }
        None => {
            return Err(ClientError::other(Code::InvalidArgument, "invalid MessageRequest: <nil>"));
        }
    };
    let not_found = || {
        MessageResponse::ErrorResponse(pb::ErrorResponse {
            error_code: Code::NotFound.number().into(),
            error_message: "proto: not found".to_owned(),
        })
    };
    Ok(pb::ServerReflectionResponse {
        valid_host: request.host.clone(),
        original_request: Some(request),
        message_response: Some(found.unwrap_or_else(not_found)),
    })
}

/// The files of the API, and the name of the file that declares each full name.
struct Index {
    files: Vec<FileDescriptorProto>,
    symbols: HashMap<String, String>,
}

impl Index {
    fn new() -> Self {
        let descriptors =
            FileDescriptorSet::decode(kelson_proto::DESCRIPTORS).expect("the build encoded them");
        let mut symbols = HashMap::new();
        for file in &descriptors.file {
            let mut names = Vec::new();
            add_types(file.package(), &file.message_type, &file.enum_type, &mut names);
            for service in &file.service {
                let name = format!("{}.{}", file.package(), service.name());
                names.extend(service.method.iter().map(|method| format!("{name}.{}", method.name())));
                names.push(name);
            }
            symbols.extend(names.into_iter().map(|name| (name, file.name().to_owned())));
        }
        Self { files: descriptors.file, symbols }
    }

    fn services(&self) -> MessageResponse {
        let services = self.files.iter().flat_map(|file| {
            file.service
                .iter()
                .map(|service| pb::ServiceResponse { name: format!("{}.{}", file.package(), service.name()) })
        });
        MessageResponse::ListServicesResponse(pb::ListServiceResponse { service: services.collect() })
    }

    /// Returns the file `name`, followed by all files that it imports directly or indirectly.
    fn file_with_imports(&self, name: &str) -> Option<MessageResponse> {
        let (mut names, mut encoded) = (vec![name], Vec::new());
        while let Some(&name) = names.get(encoded.len()) {
            let file = self.files.iter().find(|file| file.name() == name)?;
            encoded.push(file.encode_to_vec().into());
            for import in &file.dependency {
                if !names.contains(&import.as_str()) {
                    names.push(import);
                }
            }
        }
        Some(MessageResponse::FileDescriptorResponse(pb::FileDescriptorResponse {
            file_descriptor_proto: encoded,
        }))
    }
}

/// Adds the full names of the messages and enums in `scope`, and of everything that they declare.
fn add_types(
    scope: &str,
    messages: &[DescriptorProto],
    enums: &[EnumDescriptorProto],
    names: &mut Vec<String>,
) {
    for message in messages {
        let name = format!("{scope}.{}", message.name());
        names.extend(message.field.iter().map(|field| format!("{name}.{}", field.name())));
        add_types(&name, &message.nested_type, &message.enum_type, names);
        names.push(name);
    }
    for enumeration in enums {
        names.push(format!("{scope}.{}", enumeration.name()));
        // Values are in the scope around their enum.
        names.extend(enumeration.value.iter().map(|value| format!("{scope}.{}", value.name())));
    }
}
