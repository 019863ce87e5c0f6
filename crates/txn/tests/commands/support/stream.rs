//! Check of the streaming scan against the scan.

use kiva_base::KeyRange;
use kiva_base::error::KeyError;
use kiva_engine::EngineSnapshot;
use kiva_txn::{Pair, ReadRules, Scan, ScanStream, scan};

/// Asserts that batches of any size give the pairs of a whole scan, or its first lock or error.
pub(crate) fn assert_stream_agrees(view: &dyn EngineSnapshot, request: &Scan, rules: &ReadRules) {
    let request = Scan { limit: usize::MAX, sample_step: 0, ..request.clone() };
    let Ok(whole) = scan(view, &request, &KeyRange::ALL, rules) else { return };
    let expected = whole.and_then(|pairs| {
        let pairs = pairs.into_iter().map(|pair| match pair {
            Pair::Value { key, value, .. } => Ok((key.0, value)),
            Pair::Locked(lock) => Err(KeyError::Locked(lock)),
        });
        pairs.collect::<Result<Vec<_>, _>>()
    });
    for (limit, size) in [(2, usize::MAX), (usize::MAX, 1), (usize::MAX, usize::MAX)] {
        let mut stream = ScanStream::open(view, &request, &KeyRange::ALL, rules).expect("readable");
        let mut pairs = Vec::new();
        let found = loop {
            let before = pairs.len();
            match stream.read(limit, size, &mut pairs).expect("readable") {
                Ok(true) => assert_eq!(pairs.len() - before, limit.min(size)),
                end => break end.map(|_| pairs),
            }
        };
        assert_eq!(found, expected, "batches of {limit} pairs or {size} bytes");
    }
}
