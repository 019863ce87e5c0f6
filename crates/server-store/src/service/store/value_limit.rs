//! Refusal of values that the writing client could not read back.
//!
//! gRPC clients accept responses of 4 MiB by default. Limits of TiKV's clients:
//!
//! | client | largest response |
//! |---|---|
//! | Go, Java | hundreds of megabytes |
//! | Rust 0.4 | 4 MiB, or `Config::with_grpc_max_decoding_message_size` |
//! | Python 0.0.4, Rust before 0.4 | 4 MiB, fixed |

use std::any::Any;

use kiva_kv::Refusal;
use kiva_proto::kvrpcpb::{
    FlushRequest, PrewriteRequest, RawBatchPutRequest, RawCasRequest, RawPutRequest,
};

use super::client::ClientKind;
use crate::limits::FIXED_CLIENT_VALUE_MAX;

/// Refuses a write with a value that its client could not read back.
pub(super) fn check(client: ClientKind, request: &dyn Any) -> Result<(), Refusal> {
    let size = if client.has_fixed_response_limit() { longest_value(request) } else { 0 };
    if size <= FIXED_CLIENT_VALUE_MAX {
        return Ok(());
    }
    Err(Refusal::ValueNotReadable { size, limit: FIXED_CLIENT_VALUE_MAX })
}

/// Size of the longest value in a write; zero for other requests.
fn longest_value(request: &dyn Any) -> usize {
    if let Some(put) = request.downcast_ref::<RawPutRequest>() {
        return put.value.len();
    }
    if let Some(swap) = request.downcast_ref::<RawCasRequest>() {
        return swap.value.len();
    }
    if let Some(put) = request.downcast_ref::<RawBatchPutRequest>() {
        return put.pairs.iter().map(|pair| pair.value.len()).max().unwrap_or(0);
    }
    let mutations = match request.downcast_ref::<PrewriteRequest>() {
        Some(prewrite) => &prewrite.mutations,
        None => match request.downcast_ref::<FlushRequest>() {
            Some(flush) => &flush.mutations,
            None => return 0,
        },
    };
    mutations.iter().map(|mutation| mutation.value.len()).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use kiva_proto::kvrpcpb::{Mutation, RawGetRequest};

    use super::*;

    #[test]
    fn a_client_with_a_fixed_limit_writes_what_it_can_read() {
        let put = |size| RawPutRequest { value: vec![0; size].into(), ..Default::default() };
        let python = ClientKind::Python;
        assert!(check(python, &put(FIXED_CLIENT_VALUE_MAX)).is_ok());
        let large = FIXED_CLIENT_VALUE_MAX + 1;
        let refused =
            check(python, &put(large)).expect_err("the value is above the client's limit");
        assert!(refused.to_string().contains("read back"), "{refused}");
        for other in [ClientKind::Rust, ClientKind::Go, ClientKind::Kiva, ClientKind::Unknown] {
            assert!(check(other, &put(large)).is_ok(), "{other:?}");
        }
        let mutation = Mutation { value: vec![0; large].into(), ..Default::default() };
        let prewrite = PrewriteRequest { mutations: vec![mutation], ..Default::default() };
        assert!(check(python, &prewrite).is_err());
        assert!(check(python, &RawGetRequest::default()).is_ok());
    }
}
