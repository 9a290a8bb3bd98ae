//! Checks that `src/generated/` is what the `.proto` files compile to. With `KELSON_UPDATE_PROTO=1` it
//! rewrites that directory.
//!
//! The generated code is checked in, so that a build of the server does not have to wait for the protobuf
//! compiler.

use std::collections::BTreeMap;
use std::ffi::OsString;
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

/// The fields that Kelson declares as `bytes` and etcd as messages of `kv.proto`: message, field and etcd's
/// type.
const ENCODED_FIELDS: [(&str, &str, &str); 5] = [
    ("RangeResponse", "kvs", ".mvccpb.KeyValue"),
    ("PutResponse", "prev_kv", ".mvccpb.KeyValue"),
    ("DeleteRangeResponse", "prev_kvs", ".mvccpb.KeyValue"),
    ("WatchResponse", "events", ".mvccpb.Event"),
    ("LeaderResponse", "kv", ".mvccpb.KeyValue"),
];

#[test]
fn the_generated_code_is_current() -> io::Result<()> {
    let checked_in = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/generated");
    if env::var_os("KELSON_UPDATE_PROTO").is_some() {
        fs::remove_dir_all(&checked_in)?;
        fs::create_dir(&checked_in)?;
        generate(&checked_in)?;
    }
    let scratch = tempfile::tempdir()?;
    generate(scratch.path())?;
    assert!(
        files_in(scratch.path())? == files_in(&checked_in)?,
        "proto/src/generated is out of date; run KELSON_UPDATE_PROTO=1 cargo test -p kelson-proto --test generated"
    );
    Ok(())
}

/// Returns the contents of each file in `directory`, by name.
fn files_in(directory: &Path) -> io::Result<BTreeMap<OsString, Vec<u8>>> {
    let read = |entry: fs::DirEntry| Ok((entry.file_name(), fs::read(entry.path())?));
    fs::read_dir(directory)?.map(|entry| read(entry?)).collect()
}

/// Writes the code of both APIs, and the descriptors of the client API, to `output`.
fn generate(output: &Path) -> io::Result<()> {
    let client_api = compile("etcd", ETCD, output)?;
    fs::write(output.join("descriptors.bin"), with_etcd_types(client_api).encode_to_vec())?;
    compile("peer", PEER, output).map(drop)
}

/// Generates messages, clients and servers for `files` of one directory, and returns their descriptors.
///
/// Every `bytes` field becomes `bytes::Bytes`: keys and values are slices of the message they came in. The
/// maps of peer messages are ordered, so that a message always has the same bytes.
fn compile(directory: &str, files: &[&str], output: &Path) -> io::Result<FileDescriptorSet> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join(directory);
    let descriptors = protox::compile(files, [directory]).map_err(io::Error::other)?;
    tonic_prost_build::configure()
        .bytes(".")
        .btree_map(".kelson.peer")
        .out_dir(output)
        .emit_rerun_if_changed(false)
        .compile_fds(without_later_methods(descriptors.clone()))?;
    Ok(descriptors)
}

/// Removes `Health.List`, for which only the messages are generated: a new method of the released `Health`
/// trait would break the programs that implement it.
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
