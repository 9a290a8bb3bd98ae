//! Compiles the .proto files. protox is a protobuf compiler in Rust, so the build does not need protoc.

use std::path::Path;
use std::{env, fs, io};

use protox::prost_reflect::prost::Message;
use protox::prost_reflect::prost_types::FileDescriptorSet;
use protox::prost_reflect::prost_types::field_descriptor_proto::Type;

const ETCD: &[&str] = &[
    "kv.proto",
    "auth.proto",
    "rpc.proto",
    "v3lock.proto",
    "v3election.proto",
    "health.proto",
    "reflection.proto",
];
const PEER: &[&str] = &["raft.proto"];

/// The fields that Kelson declares as `bytes` and etcd as messages of `kv.proto`: message, field and etcd's type.
const ENCODED_FIELDS: [(&str, &str, &str); 5] = [
    ("RangeResponse", "kvs", ".mvccpb.KeyValue"),
    ("PutResponse", "prev_kv", ".mvccpb.KeyValue"),
    ("DeleteRangeResponse", "prev_kvs", ".mvccpb.KeyValue"),
    ("WatchResponse", "events", ".mvccpb.Event"),
    ("LeaderResponse", "kv", ".mvccpb.KeyValue"),
];

fn main() -> io::Result<()> {
    let client_api = compile("etcd", ETCD)?;
    let output = env::var_os("OUT_DIR").ok_or_else(|| io::Error::other("OUT_DIR is not set"))?;
    fs::write(
        Path::new(&output).join("descriptors.bin"),
        with_etcd_types(client_api).encode_to_vec(),
    )?;
    compile("peer", PEER).map(drop)
}

/// Generates messages, clients and servers for `files` of one directory, and returns their descriptors.
///
/// Every `bytes` field becomes `bytes::Bytes`: keys and values are slices of the message they came in.
fn compile(directory: &str, files: &[&str]) -> io::Result<FileDescriptorSet> {
    println!("cargo:rerun-if-changed={directory}");
    let descriptors = protox::compile(files, [directory]).map_err(io::Error::other)?;
    tonic_prost_build::configure()
        .bytes(".")
        .emit_rerun_if_changed(false)
        .compile_fds(without_later_methods(descriptors.clone()))?;
    Ok(descriptors)
}

/// Removes `Health.List`, for which only the messages are generated: a new method of the released `Health` trait would break
/// the programs that implement it.
fn without_later_methods(mut descriptors: FileDescriptorSet) -> FileDescriptorSet {
    let services = descriptors.file.iter_mut().flat_map(|file| &mut file.service);
    for service in services.filter(|service| service.name() == "Health") {
        service.method.retain(|method| method.name() != "List");
    }
    descriptors
}

/// Gives [`ENCODED_FIELDS`] their message types, and removes the comments.
fn with_etcd_types(mut descriptors: FileDescriptorSet) -> FileDescriptorSet {
    let mut retyped = 0;
    for file in &mut descriptors.file {
        file.source_code_info = None;
        let retyped_before = retyped;
        for (message_name, field_name, type_name) in ENCODED_FIELDS {
            let messages = file.message_type.iter_mut();
            let fields = messages
                .filter(|message| message.name() == message_name)
                .flat_map(|message| &mut message.field);
            for field in fields.filter(|field| field.name() == field_name) {
                field.set_type(Type::Message);
                field.type_name = Some(type_name.to_owned());
                retyped += 1;
            }
        }
        if retyped > retyped_before {
            file.dependency.push("kv.proto".to_owned());
        }
    }
    assert_eq!(retyped, ENCODED_FIELDS.len(), "each field exists once");
    descriptors
}
