//! The API's message types and RPCs, indexed once from [`kelson_proto::DESCRIPTORS`].

use std::collections::HashMap;
use std::sync::LazyLock;

use prost::Message;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet};

use crate::rpc::{Rpc, Shape};

/// The most fields of one message, so that a `u64` can hold a set of them.
const FIELDS_MAX: usize = 64;

/// All message types and RPCs.
pub(crate) struct Schema {
    messages: Vec<MessageType>,
    rpcs: HashMap<Rpc, Signature>,
}

/// The messages of one RPC.
pub(crate) struct Signature {
    pub rpc: Rpc,
    request: TypeId,
    response: TypeId,
}

/// The type of a message.
pub(crate) struct MessageType {
    pub fields: Vec<Field>,
}

/// A reference to a message type. Types can be recursive.
#[derive(Clone, Copy)]
pub(crate) struct TypeId(usize);

/// One field of a message.
pub(crate) struct Field {
    /// The name in the `.proto` file, which responses use.
    pub name: String,
    /// The name in lowerCamelCase, which requests may use instead.
    pub json_name: String,
    pub number: u32,
    pub kind: Kind,
    pub is_repeated: bool,
    /// The full name of the field's oneof.
    pub oneof: Option<String>,
}

/// The types that the API's fields have.
pub(crate) enum Kind {
    Bool,
    Int32,
    Int64,
    Uint32,
    Uint64,
    String,
    Bytes,
    /// With the names and numbers of the values.
    Enum(Vec<(String, i32)>),
    Message(TypeId),
}

/// Returns the schema of the client API.
pub(crate) fn schema() -> &'static Schema {
    static SCHEMA: LazyLock<Schema> = LazyLock::new(Schema::new);
    &SCHEMA
}

impl Schema {
    /// Returns the messages of `rpc`, or `None` if the descriptors do not declare it.
    pub(crate) fn signature(&self, rpc: Rpc) -> Option<&Signature> {
        self.rpcs.get(&rpc)
    }

    fn new() -> Self {
        let descriptors =
            FileDescriptorSet::decode(kelson_proto::DESCRIPTORS).expect("the build encoded them");
        let mut types = Declarations::default();
        for file in &descriptors.file {
            types.add(&format!(".{}", file.package()), &file.message_type, &file.enum_type);
        }
        let mut rpcs = HashMap::new();
        for file in &descriptors.file {
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    let rpc = Rpc::parse(&path).expect("every declared RPC has a row");
                    let request = types.id(method.input_type());
                    rpcs.insert(rpc, Signature { rpc, request, response: types.id(method.output_type()) });
                }
            }
        }
        let messages = types.messages.iter().map(|(name, message)| {
            assert!(message.field.len() <= FIELDS_MAX, "{name} has too many fields");
            let fields = message.field.iter().map(|field| types.field(name, message, field));
            MessageType { fields: fields.collect() }
        });
        Self { messages: messages.collect(), rpcs }
    }
}

impl Signature {
    pub(crate) fn streams_requests(&self) -> bool {
        self.rpc.shape() == Shape::Bidi
    }

    pub(crate) fn streams_responses(&self) -> bool {
        self.rpc.shape() != Shape::Unary
    }

    pub(crate) fn request(&self) -> &'static MessageType {
        self.request.get()
    }

    pub(crate) fn response(&self) -> &'static MessageType {
        self.response.get()
    }
}

impl TypeId {
    pub(crate) fn get(self) -> &'static MessageType {
        &schema().messages[self.0]
    }
}

impl Kind {
    /// The name of the type in error texts.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Bool => "bool",
            Self::Int32 => "int32",
            Self::Int64 => "int64",
            Self::Uint32 => "uint32",
            Self::Uint64 => "uint64",
            Self::String => "string",
            Self::Bytes => "bytes",
            Self::Enum(_) => "enum",
            Self::Message(_) => "message",
        }
    }
}

/// The descriptors of all messages and enums, by full name with a leading dot.
#[derive(Default)]
struct Declarations<'a> {
    messages: Vec<(String, &'a DescriptorProto)>,
    enums: HashMap<String, &'a EnumDescriptorProto>,
}

impl<'a> Declarations<'a> {
    fn add(&mut self, scope: &str, messages: &'a [DescriptorProto], enums: &'a [EnumDescriptorProto]) {
        for enumeration in enums {
            self.enums.insert(format!("{scope}.{}", enumeration.name()), enumeration);
        }
        for message in messages {
            let name = format!("{scope}.{}", message.name());
            self.add(&name, &message.nested_type, &message.enum_type);
            self.messages.push((name, message));
        }
    }

    fn id(&self, name: &str) -> TypeId {
        let position = self.messages.iter().position(|(declared, _)| declared == name);
        TypeId(position.expect("the compiler resolved every type"))
    }

    fn field(&self, message_name: &str, message: &DescriptorProto, field: &FieldDescriptorProto) -> Field {
        let kind = match field.r#type() {
            Type::Bool => Kind::Bool,
            Type::Int32 => Kind::Int32,
            Type::Int64 => Kind::Int64,
            Type::Uint32 => Kind::Uint32,
            Type::Uint64 => Kind::Uint64,
            Type::String => Kind::String,
            Type::Bytes => Kind::Bytes,
            Type::Message => Kind::Message(self.id(field.type_name())),
            Type::Enum => {
                let values = self.enums[field.type_name()].value.iter();
                Kind::Enum(values.map(|value| (value.name().to_owned(), value.number())).collect())
            }
            // The input is constant, so every test of the gateway finds this.
            other => panic!("the gateway has no JSON form for {other:?} in {message_name}"),
        };
        let oneof = field.oneof_index.map(|index| &message.oneof_decl[index.unsigned_abs() as usize]);
        Field {
            name: field.name().to_owned(),
            json_name: field.json_name().to_owned(),
            number: field.number().unsigned_abs(),
            kind,
            is_repeated: field.label() == Label::Repeated,
            oneof: oneof.map(|oneof| format!("{}.{}", &message_name[1..], oneof.name())),
        }
    }
}
