//! Index lookups in a region that has the index and a part of the rows.

use kiva_coprocessor::{PairStream, Result, ScanRequest, Snapshot};

use super::*;

/// Table whose rows from `end` on are in another region.
struct Region {
    table: Table,
    end: Bytes,
}

impl Snapshot for Region {
    fn get(&self, key: &Bytes) -> Result<Option<Bytes>> {
        self.table.get(key)
    }

    fn get_if_local(&self, key: &Bytes) -> Result<Option<Bytes>> {
        Ok(self.get(key)?.filter(|_| *key < self.end))
    }

    fn scan(&self, request: ScanRequest) -> Result<Box<dyn PairStream + '_>> {
        self.table.scan(request)
    }
}

fn index(id: i64) -> Vec<u8> {
    [&b"t"[..], &ordered(7), b"_i", &ordered(id)].concat()
}

fn datum(int: i64) -> Vec<u8> {
    [&[3], &ordered(int)[..]].concat()
}

/// Looks up the first four entries of an index on `-id`. The plan ends with `last`.
fn look_up(pairs: Table, end: Bytes, has_common_handle: bool, last: PlanStep) -> SelectResponse {
    let column = |column_id, pk_handle| ColumnInfo {
        column_id,
        tp: BIGINT,
        pk_handle,
        ..Default::default()
    };
    let entries = IndexScan {
        columns: vec![column(4, false), column(1, !has_common_handle)],
        primary_column_ids: Vec::from_iter(has_common_handle.then_some(1)),
        ..Default::default()
    };
    let entries = PlanStep {
        tp: ExecType::TypeIndexScan as i32,
        idx_scan: Some(entries),
        ..Default::default()
    };
    let lookup = PlanStep { tp: ExecType::TypeIndexLookUp as i32, ..Default::default() };
    let channel = OutputChannel { executor_idx: 3, output_offsets: vec![1] };
    let plan = DagRequest {
        intermediate_output_channels: vec![channel],
        collect_execution_summaries: true,
        ..plan([entries, limit(4), scan(false), lookup, last], &[1])
    };
    let ranges = vec![KeyRange::new(index(1), index(2)).unwrap()];
    let request = Request { ranges, ..request(103, &plan) };
    assert!(request.has_index_lookup());
    let response = table::execute_on(&Region { table: pairs, end }, &request);
    Message::decode(response.unwrap().data).unwrap()
}

fn left_entries(response: &SelectResponse) -> String {
    let chunks = response.intermediate_outputs[0].chunks.clone();
    text(&SelectResponse { chunks, ..Default::default() })
}

#[test]
fn local_rows_are_returned_in_the_order_of_their_handles_and_others_as_entries() {
    for has_common_handle in [false, true] {
        for is_unique in [false, true] {
            let row_key = |id| {
                if has_common_handle {
                    [&key(0)[..11], &datum(id)].concat().into()
                } else {
                    key(id)
                }
            };
            let entry = |id: i64| {
                let key = [index(1), datum(-id)].concat();
                let (key, value) = match (is_unique, has_common_handle) {
                    (false, _) => ([key, datum(id)].concat(), b"0".to_vec()),
                    (true, false) => (key, id.to_be_bytes().to_vec()),
                    (true, true) => (key, [&[0, 125, 1, 127, 0, 9], &datum(id)[..]].concat()),
                };
                (key.into(), value.into())
            };
            let rows = (0..).map(row_key).zip(table().0.into_values());
            let pairs = Table(rows.chain((0..100).map(entry)).collect());
            let response = look_up(pairs, row_key(98), has_common_handle, limit(9));
            assert_eq!(
                (text(&response), left_entries(&response)),
                ("46 47".into(), "99 98".into())
            );
        }
    }
}

#[test]
fn later_executors_get_the_rows_and_each_has_a_summary() {
    let mut pairs = table();
    let entry = |id: i64| ([index(1), datum(-id), datum(id)].concat().into(), "0".into());
    // The row of the first entry is missing, which is for the client to report.
    pairs.0.extend((0..=100).map(entry));
    let response = look_up(pairs, key(200), false, top_n(column(1), true, 1));
    assert_eq!((text(&response), left_entries(&response)), ("49".into(), "100".into()));
    let rows = response.execution_summaries.iter().map(|it| it.num_produced_rows.unwrap());
    assert_eq!(Vec::from_iter(rows), [4, 4, 3, 3, 1]);
    assert!(!request(103, &plan([scan(false)], &[0])).has_index_lookup());
}
