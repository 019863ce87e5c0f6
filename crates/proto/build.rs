//! Compiles `proto/` to Rust: `protox` parses and `prost-build` generates the code, so no
//! `protoc` has to be installed.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::path::PathBuf;

use prost_build::{Method, Service, ServiceGenerator};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FileDescriptorSet};

/// Root files of the compilation. They import all other files.
const ROOTS: &[&str] = &[
    "echopb.proto",
    "etcdserverpb/watch.proto",
    "import_sstpb.proto",
    "kivaetcdpb.proto",
    "v3electionpb.proto",
    "v3lockpb.proto",
    "keyspacepb.proto",
    "kivapb.proto",
    "kivapb/backups.proto",
    "kivapb/changes.proto",
    "kivapb/raw_snapshot.proto",
    "kivapb/recovery.proto",
    "kivatxnpb.proto",
    "meta_storagepb.proto",
    "pdpb/pd.proto",
    "resource_manager.proto",
    "schedulerpb.proto",
    "tikvpb.proto",
    "tinykvpb.proto",
];

/// Large response fields that are rarely set. They are boxed, so that moving a value or a pair does
/// not move space for every possible error.
const BOXED_FIELDS: &[&str] = &[
    "region_error",
    "exec_details_v2",
    ".kvrpcpb.GetResponse.error",
    ".kvrpcpb.BatchGetResponse.error",
    ".kvrpcpb.ScanResponse.error",
    ".kvrpcpb.CommitResponse.error",
    ".kvrpcpb.BatchRollbackResponse.error",
    ".kvrpcpb.BufferBatchGetResponse.error",
    ".kvrpcpb.TxnHeartBeatResponse.error",
    ".kvrpcpb.CheckTxnStatusResponse.error",
    ".kvrpcpb.CheckSecondaryLocksResponse.error",
    ".kvrpcpb.ScanLockResponse.error",
    ".kvrpcpb.ResolveLockResponse.error",
    ".kvrpcpb.CleanupResponse.error",
    ".kvrpcpb.GCResponse.error",
    ".kvrpcpb.KvPair.error",
    ".kvrpcpb.ReserveResponse.error",
    ".kvrpcpb.AtomicCommitResponse.error",
    ".kvrpcpb.StampLocksResponse.error",
    ".kvrpcpb.LockScanResponse.error",
    ".coprocessor.Response.locked",
    ".coprocessor.Response.exec_details",
    ".kvrpcpb.Context.resource_control_context",
    ".kvrpcpb.PrewriteRequest.one_pc_if_unchanged",
    ".metapb.Region.stored_range",
];

/// Generates the client and the server of each service. They have a line for each method, and leave
/// the work to the modules `client` and `server`.
#[derive(Default)]
struct ServiceCode {
    /// Messages of methods so far, because services share some.
    messages: BTreeSet<String>,
}

impl ServiceGenerator for ServiceCode {
    fn generate(&mut self, service: Service, code: &mut String) {
        for method in &service.methods {
            let types = [
                (&method.input_type, &method.input_proto_type),
                (&method.output_type, &method.output_proto_type),
            ];
            for (name, path) in types {
                if self.messages.insert(path.clone()) {
                    *code += &format!("crate::frame::method_message!({name});\n");
                }
            }
        }
        client(&service, code);
        server(&service, code);
    }
}

/// Path of a method in requests.
fn path(service: &Service, method: &Method) -> String {
    format!("/{}.{}/{}", service.package, service.proto_name, method.proto_name)
}

fn client(service: &Service, code: &mut String) {
    let name = &service.name;
    *code += &format!(
        "/// Client of the service [`{name}`]({module}_server::{name}).
         pub mod {module}_client {{
             crate::client::service_client!({name}Client);
             impl<T: crate::client::HttpTransport> {name}Client<T> {{\n",
        module = module(name)
    );
    for method in &service.methods {
        let request = &method.input_type;
        let response = &method.output_type;
        let (request, into) = if method.client_streaming {
            (
                format!("tonic::IntoStreamingRequest<Message = super::{request}>"),
                "into_streaming_request",
            )
        } else {
            (format!("tonic::IntoRequest<super::{request}>"), "into_request")
        };
        let response = if method.server_streaming {
            format!("tonic::Streaming<super::{response}>")
        } else {
            format!("super::{response}")
        };
        let call = match (method.client_streaming, method.server_streaming) {
            (false, false) => "unary",
            (false, true) => "server_streaming",
            (true, false) => "client_streaming",
            (true, true) => "streaming",
        };
        method.comments.append_with_indent(0, code);
        *code += &format!(
            "pub async fn {}(&mut self, request: impl {request})
                 -> Result<tonic::Response<{response}>, tonic::Status>
             {{
                 self.0.{call}({:?}, request.{into}()).await
             }}\n",
            method.name,
            path(service, method),
        );
    }
    *code += "}\n}\n";
}

fn server(service: &Service, code: &mut String) {
    let name = &service.name;
    *code += &format!(
        "/// Server of the service [`{name}`]({module}_server::{name}).
         pub mod {module}_server {{
             use tonic::body::Body;
             use tonic::codegen::http;
             use crate::server::*;\n",
        module = module(name)
    );
    service.comments.append_with_indent(0, code);
    *code += &format!("pub trait {name}: Send + Sync + 'static {{\n");
    for method in &service.methods {
        let mut request = format!("super::{}", method.input_type);
        let mut response = format!("super::{}", method.output_type);
        if method.client_streaming {
            request = format!("Streaming<{request}>");
        }
        if method.server_streaming {
            response = format!("BoxStream<{response}>");
        }
        method.comments.append_with_indent(0, code);
        // The signature that `#[async_trait]` gives to the implementations.
        *code += &format!(
            "fn {}<'a, 'b>(&'a self, _: Request<{request}>) -> ResponseFuture<'b, {response}>
             where 'a: 'b, Self: 'b {{ unimplemented() }}\n",
            method.name,
        );
    }
    let service_name = format!("{}.{}", service.package, service.proto_name);
    *code += &format!("}}\nservice_server!({name}Server, {name}, {service_name:?}, {{\n");
    for method in &service.methods {
        *code += &format!("{:?} => {},\n", path(service, method), method.name);
    }
    *code += "});\n}\n";
}

/// Name of a module for the service `name`.
fn module(name: &str) -> String {
    let mut module = String::new();
    for character in name.chars() {
        if character.is_uppercase() && !module.is_empty() {
            module.push('_');
        }
        module.extend(character.to_lowercase());
    }
    module
}

/// Messages by their full names. The position of a message is the number of its shape.
type MessagesByName<'a> = BTreeMap<String, &'a DescriptorProto>;

fn collect_messages<'a>(scope: &str, found: &'a [DescriptorProto], all: &mut MessagesByName<'a>) {
    for message in found {
        let name = format!("{scope}.{}", message.name());
        collect_messages(&name, &message.nested_type, all);
        all.insert(name, message);
    }
}

fn shape_of(name: &str, messages: &MessagesByName<'_>) -> String {
    let position = messages.keys().position(|known| known == name);
    format!("MessageShape({})", position.expect("the compiler has resolved the name"))
}

/// Generates the table of the module `shape`.
fn shape_table(messages: &MessagesByName<'_>) -> String {
    let mut code = "&[".to_owned();
    for message in messages.values() {
        code += "&[";
        for field in &message.field {
            let nested = || shape_of(field.type_name(), messages);
            let shape = match (field.r#type(), field.label() == Label::Repeated) {
                (Type::Message, false) => format!("Message({})", nested()),
                (Type::Message, true) => format!("Messages({})", nested()),
                (Type::String | Type::Bytes, true) => "Strings".to_owned(),
                (_, true) => "Numbers".to_owned(),
                (_, false) => continue,
            };
            code += &format!("({}, FieldShape::{shape}),", field.number());
        }
        code += "],\n";
    }
    code + "]"
}

/// Generates the table of all methods, in the order of their paths.
fn method_table(files: &FileDescriptorSet, messages: &MessagesByName<'_>) -> String {
    let mut rows = BTreeMap::new();
    for file in &files.file {
        for service in &file.service {
            for method in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                let mut fields = messages[method.output_type()].field.iter();
                let region_error = fields.find(|field| field.name() == "region_error");
                let row = format!(
                    "MethodInfo {{ path: {path:?}, is_client_streaming: {}, \
                     is_server_streaming: {}, request: {}, region_error_field: {:?} }},\n",
                    method.client_streaming(),
                    method.server_streaming(),
                    shape_of(method.input_type(), messages),
                    region_error.map(|field| field.number()),
                );
                rows.insert(path, row);
            }
        }
    }
    format!("&[{}]", rows.into_values().collect::<String>())
}

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-changed=proto");
    let mut compiler = protox::Compiler::new(["proto"])?;
    compiler.include_imports(true).open_files(ROOTS)?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);

    // Without comments, because this copy is part of the binary.
    std::fs::write(out.join("descriptors.bin"), compiler.encode_file_descriptor_set())?;

    let files = compiler.file_descriptor_set();
    let mut messages = BTreeMap::new();
    for file in &files.file {
        collect_messages(&format!(".{}", file.package()), &file.message_type, &mut messages);
    }
    std::fs::write(out.join("methods.rs"), method_table(&files, &messages))?;
    std::fs::write(out.join("shapes.rs"), shape_table(&messages))?;

    let mut config = prost_build::Config::new();
    // A `bytes` field is a slice of the received frame, not a copy.
    config.bytes(["."]);
    // Rare and large, among commands that wait in queues.
    config.boxed(".kivaetcdpb.Command.op.follow");
    // Makes printing and encoding deterministic.
    config.btree_map(["."]);
    for field in BOXED_FIELDS {
        config.boxed(field);
    }
    config.service_generator(Box::new(ServiceCode::default()));
    // With comments, which become the documentation of the generated types.
    config.compile_fds(compiler.include_source_info(true).file_descriptor_set())?;
    Ok(())
}
