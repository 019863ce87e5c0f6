//! Compiles `proto/` to Rust: `protox` parses and `prost-build` generates the code, so no
//! `protoc` has to be installed.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::PathBuf;

use prost_build::{Method, Service, ServiceGenerator};
use prost_types::MethodDescriptorProto;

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
    "kivapb/changes.proto",
    "kivapb/raw_snapshot.proto",
    "meta_storagepb.proto",
    "pdpb/pd.proto",
    "resource_manager.proto",
    "schedulerpb.proto",
    "tikvpb.proto",
    "tinykvpb.proto",
];

/// Large response fields that are rarely set. They are boxed, so that moving a value or a pair does
/// not move space for every possible error.
const BOXED_FIELDS: [&str; 20] = [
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
    ".coprocessor.Response.locked",
    ".coprocessor.Response.exec_details",
    ".kvrpcpb.Context.resource_control_context",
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
        let (request, response) = (&method.input_type, &method.output_type);
        let (request, into) = match method.client_streaming {
            false => (format!("tonic::IntoRequest<super::{request}>"), "into_request"),
            true => (
                format!("tonic::IntoStreamingRequest<Message = super::{request}>"),
                "into_streaming_request",
            ),
        };
        let response = match method.server_streaming {
            false => format!("super::{response}"),
            true => format!("tonic::Streaming<super::{response}>"),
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
        let (mut request, mut response) =
            (format!("super::{}", method.input_type), format!("super::{}", method.output_type));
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

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-changed=proto");
    let mut compiler = protox::Compiler::new(["proto"])?;
    compiler.include_imports(true).open_files(ROOTS)?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);

    // Without comments, because this copy is part of the binary.
    std::fs::write(out.join("descriptors.bin"), compiler.encode_file_descriptor_set())?;

    // Path of each method, and whether its requests are a stream.
    let mut methods = Vec::new();
    for file in &compiler.file_descriptor_set().file {
        for service in &file.service {
            let path = format!("/{}.{}/", file.package(), service.name());
            let method = |method: &MethodDescriptorProto| {
                (format!("{path}{}", method.name()), method.client_streaming())
            };
            methods.extend(service.method.iter().map(method));
        }
    }
    methods.sort();
    std::fs::write(out.join("methods.rs"), format!("&{methods:?}"))?;

    let mut config = prost_build::Config::new();
    // A `bytes` field is a slice of the received frame, not a copy.
    config.bytes(["."]);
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
