//! Requests to the transaction service: JSON for each method, and retry tokens. A decoded token
//! must survive a round trip.
#![no_main]

use kiva_server_txn::check_json;
use kiva_txn_service::token;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    for method in ["begin", "get", "scan", "commit", "settle", "watch", "hold"] {
        if let Err(error) = check_json(method, data) {
            assert!(matches!(error.name(), "invalid" | "too_large"), "{error:?}");
        }
    }
    if let Ok(priority) = token::decode(data) {
        let again = token::decode(&token::encode(priority.clone()));
        assert_eq!(again, Ok(priority), "encoding loses nothing");
    }
});
