//! Methods and messages of the API, read once from the generated descriptors.

use std::collections::HashMap;
use std::sync::LazyLock;

use prost::Message as _;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet};

static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    let set = FileDescriptorSet::decode(folkmoot_proto::DESCRIPTOR_SET);
    Schema::read(&set.expect("the generated descriptors can be decoded"))
});

/// Methods and messages of the API.
pub struct Schema {
    /// Keyed by full name, `/package.Service/Method`.
    methods: HashMap<String, Signature>,
    messages: Vec<Message>,
    enums: Vec<Enum>,
}

/// The message types of a gRPC method.
#[derive(Clone, Copy)]
pub struct Signature {
    /// Message that the client sends.
    pub request: MessageId,
    /// Message that the server sends.
    pub response: MessageId,
}

/// Index of a message in the schema.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MessageId(usize);

/// Index of an enum in the schema.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EnumId(usize);

/// A message type.
#[derive(Debug)]
pub struct Message {
    /// Its fields in the order of their declaration.
    pub fields: Vec<Field>,
}

/// A field of a message.
#[derive(Debug)]
pub struct Field {
    /// Name in the `.proto` file.
    pub name: String,
    /// Name in lowerCamelCase.
    pub json_name: String,
    /// Field number.
    pub number: u32,
    /// Type of its values.
    pub kind: Kind,
    /// Whether it is a list.
    pub repeated: bool,
    /// Group of fields of which only one can be set.
    pub oneof: Option<Oneof>,
}

/// A group of fields of which only one can be set.
#[derive(Debug)]
pub struct Oneof {
    /// Index in the message.
    pub index: u32,
    /// Full name.
    pub name: String,
}

/// Type of a field. The API uses no others.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// `bool`
    Bool,
    /// `int32`
    Int32,
    /// `int64`
    Int64,
    /// `uint32`
    Uint32,
    /// `uint64`
    Uint64,
    /// `string`
    String,
    /// `bytes`
    Bytes,
    /// An enum.
    Enum(EnumId),
    /// A message.
    Message(MessageId),
}

/// An enum type: names and numbers.
#[derive(Debug)]
struct Enum(Vec<(String, i32)>);

impl Signature {
    /// Returns the signature of the method with a full name, `/package.Service/Method`.
    pub fn of(name: &str) -> Option<Self> {
        SCHEMA.methods.get(name).copied()
    }
}

impl MessageId {
    /// Returns the message type.
    pub(crate) fn get(self) -> &'static Message {
        &SCHEMA.messages[self.0]
    }
}

impl EnumId {
    /// Returns the number of a value; `None` for an unknown name.
    pub fn number_of(self, name: &str) -> Option<i32> {
        SCHEMA.enums[self.0].0.iter().find(|(known, _)| known == name).map(|(_, number)| *number)
    }

    /// Returns the name of a value; `None` for an unknown number.
    pub fn name_of(self, number: i32) -> Option<&'static str> {
        SCHEMA.enums[self.0].0.iter().find(|(_, known)| *known == number).map(|(name, _)| name.as_str())
    }
}

impl Message {
    /// Looks up a field by its proto name or its JSON name. Returns its index and the field.
    pub fn field_named(&self, name: &str) -> Option<(usize, &Field)> {
        self.fields.iter().enumerate().find(|(_, field)| field.name == name || field.json_name == name)
    }

    /// Returns the field with a number.
    pub fn field_numbered(&self, number: u32) -> Option<&Field> {
        self.fields.iter().find(|field| field.number == number)
    }
}

impl Kind {
    /// Returns the type's name as it appears in error messages.
    pub fn name(self) -> &'static str {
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

    /// Returns whether a value is encoded as a varint.
    pub fn is_number(self) -> bool {
        !matches!(self, Self::String | Self::Bytes | Self::Message(_))
    }
}

impl Schema {
    /// Builds the schema. Panics if a descriptor refers to a missing type, which the tests would catch at once.
    fn read(set: &FileDescriptorSet) -> Self {
        let mut types = Types::default();
        for file in &set.file {
            let package = format!(".{}", file.package());
            types.collect_enums(&package, &file.enum_type);
            types.collect_messages(&package, &file.message_type);
        }

        let message = |name: &str| MessageId(types.message_ids[name]);
        let mut methods = HashMap::new();
        for file in &set.file {
            for service in &file.service {
                for method in &service.method {
                    let name = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    let request = message(method.input_type());
                    let response = message(method.output_type());
                    methods.insert(name, Signature { request, response });
                }
            }
        }

        let messages = types.messages.iter().map(|(name, message)| types.message(name, message)).collect();
        Self { methods, messages, enums: types.enums }
    }
}

/// All types by their full names, which begin with a dot.
#[derive(Default)]
struct Types<'a> {
    message_ids: HashMap<String, usize>,
    messages: Vec<(String, &'a DescriptorProto)>,
    enum_ids: HashMap<String, usize>,
    enums: Vec<Enum>,
}

impl<'a> Types<'a> {
    fn collect_messages(&mut self, scope: &str, messages: &'a [DescriptorProto]) {
        for message in messages {
            let name = format!("{scope}.{}", message.name());
            self.collect_enums(&name, &message.enum_type);
            self.collect_messages(&name, &message.nested_type);
            self.message_ids.insert(name.clone(), self.messages.len());
            self.messages.push((name, message));
        }
    }

    fn collect_enums(&mut self, scope: &str, enums: &[EnumDescriptorProto]) {
        for item in enums {
            self.enum_ids.insert(format!("{scope}.{}", item.name()), self.enums.len());
            let values = item.value.iter().map(|value| (value.name().to_owned(), value.number()));
            self.enums.push(Enum(values.collect()));
        }
    }

    fn message(&self, name: &str, message: &DescriptorProto) -> Message {
        let oneof = |index: i32| Oneof {
            index: index.cast_unsigned(),
            name: format!("{}.{}", &name[1..], message.oneof_decl[index.cast_unsigned() as usize].name()),
        };
        let field = |field: &FieldDescriptorProto| Field {
            name: field.name().to_owned(),
            json_name: field.json_name().to_owned(),
            number: field.number().cast_unsigned(),
            kind: self.kind(field),
            repeated: field.label() == Label::Repeated,
            oneof: field.oneof_index.map(oneof),
        };

        Message { fields: message.field.iter().map(field).collect() }
    }

    fn kind(&self, field: &FieldDescriptorProto) -> Kind {
        match field.r#type() {
            Type::Bool => Kind::Bool,
            Type::Int32 => Kind::Int32,
            Type::Int64 => Kind::Int64,
            Type::Uint32 => Kind::Uint32,
            Type::Uint64 => Kind::Uint64,
            Type::String => Kind::String,
            Type::Bytes => Kind::Bytes,
            Type::Enum => Kind::Enum(EnumId(self.enum_ids[field.type_name()])),
            Type::Message => Kind::Message(MessageId(self.message_ids[field.type_name()])),
            other => panic!("the API uses a new type of field, add it to the gateway: {other:?}"),
        }
    }
}
