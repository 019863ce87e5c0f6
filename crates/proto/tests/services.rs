//! Responses to methods without an implementation.

use std::convert::Infallible;

use http_body_util::BodyExt;
use kiva_proto::keyspacepb::keyspace_server::{Keyspace, KeyspaceServer};
use kiva_proto::kvrpcpb::{RawGetRequest, RawGetResponse};
use kiva_proto::pdpb::pd_server::{Pd, PdServer};
use kiva_proto::tikvpb::tikv_server::{Tikv, TikvServer};
use prost::Message;
use prost_types::FileDescriptorSet;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::{Code, Request, Response, Status};

/// A service without any implemented method.
struct Silent;

impl Keyspace for Silent {}
impl Pd for Silent {}
impl Tikv for Silent {}

/// A service with a single implemented method.
struct OneMethod;

#[tonic::async_trait]
impl Tikv for OneMethod {
    async fn raw_get(&self, _: Request<RawGetRequest>) -> Result<Response<RawGetResponse>, Status> {
        Ok(Response::new(RawGetResponse::default()))
    }
}

/// Paths of all methods in a package.
fn paths(package: &str) -> Vec<String> {
    let files = FileDescriptorSet::decode(kiva_proto::FILE_DESCRIPTOR_SET)
        .expect("the build wrote a descriptor set");
    let of_package = files.file.iter().filter(|file| file.package() == package);
    let services = of_package.flat_map(|file| &file.service);
    let path = |service: &str, method: &str| format!("/{package}.{service}/{method}");
    services.flat_map(|s| s.method.iter().map(|m| path(s.name(), m.name()))).collect()
}

/// Calls `path` with an empty message, and returns the status in the response headers. `None` means
/// that the response continues.
async fn call<S>(server: &mut S, path: &str) -> Option<Code>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>,
{
    // An uncompressed message of length 0.
    let frame = "\0\0\0\0\0".to_owned();
    let request = http::Request::post(path)
        .header("content-type", "application/grpc")
        .body(Body::new(frame))
        .expect("a valid request");
    let Ok(response) = server.call(request).await;
    assert_eq!(response.status(), http::StatusCode::OK);
    Status::from_header_map(response.headers()).map(|status| status.code())
}

#[tokio::test]
async fn missing_methods_return_unimplemented() {
    let mut tikv = TikvServer::new(Silent);
    let mut pd = PdServer::new(Silent);
    let mut keyspace = KeyspaceServer::new(Silent);
    let stores = paths("tikvpb");
    let schedulers = paths("pdpb");
    let keyspaces = paths("keyspacepb");
    assert!(stores.len() > 50 && schedulers.len() > 30 && keyspaces.len() == 4);
    for path in stores {
        assert_eq!(call(&mut tikv, &path).await, Some(Code::Unimplemented), "{path}");
    }
    for path in schedulers {
        assert_eq!(call(&mut pd, &path).await, Some(Code::Unimplemented), "{path}");
    }
    for path in keyspaces {
        assert_eq!(call(&mut keyspace, &path).await, Some(Code::Unimplemented), "{path}");
    }
}

#[tokio::test]
async fn an_unknown_method_returns_unimplemented() {
    let mut tikv = TikvServer::new(Silent);
    let path = "/tikvpb.Tikv/FromTheFuture";
    assert_eq!(call(&mut tikv, path).await, Some(Code::Unimplemented));
}

#[tokio::test]
async fn one_implemented_method_is_served() {
    let mut tikv = TikvServer::new(OneMethod);
    assert_eq!(call(&mut tikv, "/tikvpb.Tikv/RawGet").await, None);
    assert_eq!(call(&mut tikv, "/tikvpb.Tikv/RawPut").await, Some(Code::Unimplemented));
}

#[test]
fn methods_are_known_by_their_paths() {
    assert_eq!(kiva_proto::is_client_streaming("/pdpb.PD/GetRegion"), Some(false));
    assert_eq!(kiva_proto::is_client_streaming("/pdpb.PD/QueryRegion"), Some(true));
    assert_eq!(kiva_proto::is_client_streaming("/meta_storagepb.MetaStorage/Watch"), Some(false));
    assert_eq!(kiva_proto::is_client_streaming("/tikvpb.Tikv/FromTheFuture"), None);
    for package in ["tikvpb", "pdpb", "keyspacepb", "kivapb", "etcdserverpb"] {
        for path in paths(package) {
            assert!(kiva_proto::is_client_streaming(&path).is_some(), "{path}");
        }
    }
}

#[tokio::test]
async fn trailers_do_not_replace_the_headers_of_a_request() {
    struct NamesTheUser;

    #[tonic::async_trait]
    impl Tikv for NamesTheUser {
        async fn raw_get(
            &self,
            request: Request<RawGetRequest>,
        ) -> Result<Response<RawGetResponse>, Status> {
            Err(Status::permission_denied(
                request.metadata().get("user").unwrap().to_str().unwrap(),
            ))
        }
    }

    let mut trailers = http::HeaderMap::new();
    trailers.insert("user", http::HeaderValue::from_static("root"));
    let body = "\0\0\0\0\0".to_owned().with_trailers(async { Some(Ok(trailers)) });
    let request = http::Request::post("/tikvpb.Tikv/RawGet").header("user", "ann");
    let Ok(response) =
        TikvServer::new(NamesTheUser).call(request.body(Body::new(body)).unwrap()).await;
    assert_eq!(Status::from_header_map(response.headers()).unwrap().message(), "ann");
}
