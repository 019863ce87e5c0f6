//! Plans on a table in memory, with bytes as TiDB stores and reads them.
#![expect(clippy::unwrap_used, reason = "what fails in a test fails the test")]

mod executors;
mod index_lookup;
mod largest;
mod mutations;
mod quirks;
mod recording;
mod replay;
mod rows;
mod table;

use bytes::Bytes;
use kiva_base::{KeyRange, Order};
use kiva_coprocessor::tipb::ScalarFuncSig::*;
use kiva_coprocessor::tipb::*;
use kiva_coprocessor::{Error, Request, Response};
use proptest::prelude::*;
use prost::Message;
use table::Table;

const BIGINT: i32 = 8;
const VARCHAR: i32 = 15;
const GENERAL_CI: i32 = -45;

fn ordered(int: i64) -> [u8; 8] {
    (int ^ i64::MIN).to_be_bytes()
}

fn key(handle: i64) -> Bytes {
    [&b"t"[..], &ordered(7), b"_r", &ordered(handle)].concat().into()
}

fn rows(from: i64, to: i64) -> KeyRange {
    KeyRange::new(key(from), key(to)).unwrap()
}

/// Rows `(id, amount, name)`: the amount is `id - 50`, or `NULL` for every tenth; the name is one
/// of `a`, `A` and `b`. Those with an even id have the old format.
fn table() -> Table {
    let row = |id: i64| {
        let amount = id - 50;
        let name = b"aAb"[id as usize % 3];
        let zigzag = (amount << 1 ^ amount >> 63) as u8;
        Bytes::from(match id {
            _ if id % 10 == 0 => vec![8, 4, 0, 8, 6, 2, 2, name],
            _ if id % 2 == 0 => vec![8, 4, 8, zigzag, 8, 6, 2, 2, name],
            _ => vec![128, 0, 2, 0, 0, 0, 2, 3, 1, 0, 2, 0, amount as u8, name],
        })
    };
    Table((0..100).map(|id| (key(id), row(id))).collect())
}

fn scan(desc: bool) -> PlanStep {
    let columns = [(1, BIGINT), (2, BIGINT), (3, VARCHAR)].map(|(column_id, tp)| ColumnInfo {
        column_id,
        tp,
        collation: GENERAL_CI,
        pk_handle: column_id == 1,
        ..Default::default()
    });
    let scan = TableScan { columns: columns.into(), desc, ..Default::default() };
    PlanStep { tp: ExecType::TypeTableScan as i32, tbl_scan: Some(scan), ..Default::default() }
}

fn column(position: i64) -> Expr {
    Expr {
        tp: ExprType::ColumnRef as i32,
        val: ordered(position).to_vec().into(),
        ..Default::default()
    }
}

fn int(value: i64) -> Expr {
    Expr { tp: ExprType::Int64 as i32, ..column(value) }
}

fn call<const N: usize>(signature: ScalarFuncSig, arguments: [Expr; N]) -> Expr {
    call_by_number(signature as i32, arguments)
}

fn call_by_number<const N: usize>(sig: i32, arguments: [Expr; N]) -> Expr {
    Expr {
        tp: ExprType::ScalarFunc as i32,
        sig,
        children: arguments.map(|it| it.encode_to_vec().into()).into(),
        field_type: Some(FieldType { tp: BIGINT, ..Default::default() }),
        ..Default::default()
    }
}

fn selection<const N: usize>(conditions: [Expr; N]) -> PlanStep {
    PlanStep {
        tp: ExecType::TypeSelection as i32,
        selection: Some(ExprList { exprs: conditions.into() }),
        ..Default::default()
    }
}

fn limit(limit: u64) -> PlanStep {
    PlanStep {
        tp: ExecType::TypeLimit as i32,
        limit: Some(Limit { limit, ..Default::default() }),
        ..Default::default()
    }
}

fn top_n(expr: Expr, desc: bool, limit: u64) -> PlanStep {
    let top_n =
        TopN { order_by: vec![ByItem { expr: Some(expr), desc }], limit, partition_by: vec![] };
    PlanStep { tp: ExecType::TypeTopN as i32, top_n: Some(top_n), ..Default::default() }
}

/// Count, sum and largest amount of each name.
fn by_name() -> PlanStep {
    let aggregate = |kind: ExprType| Expr { tp: kind as i32, ..call_by_number(0, [column(1)]) };
    let agg_func = [ExprType::Count, ExprType::Sum, ExprType::Max].map(aggregate).into();
    let aggregation = Aggregation { group_by: vec![column(2)], agg_func };
    PlanStep {
        tp: ExecType::TypeAggregation as i32,
        aggregation: Some(aggregation),
        ..Default::default()
    }
}

fn plan<const N: usize>(executors: [PlanStep; N], output: &[u32]) -> DagRequest {
    DagRequest { executors: executors.into(), output_offsets: output.into(), ..Default::default() }
}

fn request(kind: i64, plan: &impl Message) -> Request {
    Request { kind, plan: plan.encode_to_vec().into(), ranges: vec![rows(0, 100)], paging_size: 0 }
}

fn execute(request: &Request) -> Response {
    table().execute(request).unwrap()
}

fn select(plan: &DagRequest) -> SelectResponse {
    Message::decode(execute(&request(103, plan)).data).unwrap()
}

/// Formats datums of integers, short strings and `NULL`.
fn text(response: &SelectResponse) -> String {
    let data = response.chunks.iter().flat_map(|it| it.rows_data.clone());
    let mut words = Vec::new();
    let mut data = &Vec::from_iter(data)[..];
    while let Some((flag, rest)) = data.split_first() {
        let (bits, after) = kiva_base::codec::decode_varint(rest).unwrap_or_default();
        let number = (bits >> 1) as i64 ^ -((bits & 1) as i64);
        let word;
        (word, data) = match flag {
            0 => ("NULL".to_owned(), rest),
            2 => (after[..number as usize].escape_ascii().to_string(), &after[number as usize..]),
            _ => (number.to_string(), after),
        };
        words.push(word);
    }
    words.join(" ")
}

#[test]
fn both_row_formats_are_read_in_both_directions() {
    let first = select(&plan([scan(false), limit(3)], &[0, 1, 2]));
    assert_eq!(text(&first), "0 NULL a 1 -49 A 2 -48 b");
    let last = execute(&request(103, &plan([scan(true), limit(2)], &[1])));
    assert_eq!((text(&Message::decode(last.data).unwrap()), last.scanned), ("49 48".into(), 2));
}

#[test]
fn the_prefix_of_all_rows_is_not_taken_for_one_row() {
    let ranges = vec![KeyRange::prefix(key(0).slice(..11))];
    assert_eq!(
        execute(&Request { ranges, ..request(103, &plan([scan(false)], &[0])) }).scanned,
        100
    );
}

#[test]
fn a_later_condition_sees_only_the_rows_that_are_left() {
    let overflows = call(GTInt, [call(MultiplyInt, [column(0), int(i64::MAX / 2)]), int(0)]);
    let guarded = selection([call(LEInt, [column(0), int(2)]), overflows.clone()]);
    assert_eq!(text(&select(&plan([scan(false), guarded], &[0]))), "1 2");
    let error = select(&plan([scan(false), selection([overflows])], &[0])).error.unwrap();
    let message = "BIGINT value is out of range in '(3 * 4611686018427387903)'";
    assert_eq!((error.code, &error.msg[..]), (1690, message));
}

#[test]
fn an_argument_that_is_not_needed_neither_fails_nor_warns() {
    let is_small = || call(LEInt, [column(0), int(2)]);
    let overflows = || call(MultiplyInt, [column(0), int(i64::MAX / 2)]);
    let unless_small = || call(CaseWhenInt, [call(UnaryNotInt, [is_small()]), int(0)]);
    for (condition, ids) in [
        (call(LogicalAnd, [is_small(), overflows()]), "1 2"),
        (call(UnaryNotInt, [call(LogicalOr, [call(UnaryNotInt, [is_small()]), overflows()])]), "0"),
        (call(IfInt, [is_small(), overflows(), int(0)]), "1 2"),
        (call(CaseWhenInt, [call(UnaryNotInt, [is_small()]), int(0), overflows(), int(1)]), "1 2"),
        (call(CoalesceInt, [unless_small(), overflows()]), "1 2"),
        (call(IfInt, [column(0), call(IntDivideInt, [int(1), column(0)]), int(1)]), "0 1"),
    ] {
        let response = select(&plan([scan(false), selection([condition])], &[0]));
        assert_eq!(
            (text(&response), response.error, response.warnings),
            (ids.into(), None, vec![])
        );
    }
}

#[test]
fn strings_that_are_held_at_the_same_time_fit_the_memory() {
    let field_type = Some(FieldType { tp: VARCHAR, ..Default::default() });
    let constant =
        Expr { tp: ExprType::String as i32, val: vec![b'a'; 1 << 20].into(), ..Default::default() };
    // 100 MiB for a batch of all rows, which share one copy.
    let large = || Expr { field_type: field_type.clone(), ..call(RTrim, [constant.clone()]) };
    let run = |call| {
        table().execute(&request(103, &plan([scan(false), selection([call]), by_name()], &[0])))
    };
    assert!(run(call(Strcmp, [large(), large()])).is_ok());
    let refused = run(call(FieldString, [(); 7].map(|()| large())));
    assert!(matches!(refused, Err(Error::TooLarge { .. })));
}

#[test]
fn a_division_by_zero_is_null_with_a_warning() {
    let is_null = selection([call(IntIsNull, [call(IntDivideInt, [int(1), column(0)])])]);
    let response = select(&plan([scan(false), is_null], &[0]));
    assert_eq!((text(&response), response.warnings[0].code), ("0".into(), 1365));
}

#[test]
fn groups_are_equal_by_their_collation_and_skip_null() {
    let groups = select(&plan([scan(false), by_name()], &[3, 0, 1, 2]));
    assert_eq!(text(&groups), "a 60 0 49 b 30 0 48");
    let nothing = plan([scan(false), selection([int(0)]), by_name()], &[0]);
    assert_eq!(select(&nothing).chunks, []);
}

#[test]
fn null_is_the_smallest_in_a_top_n() {
    let ids = |desc| text(&select(&plan([scan(false), top_n(column(1), desc, 3)], &[0])));
    assert_eq!([ids(false), ids(true)], ["0 10 20", "99 98 97"]);
}

#[test]
fn pages_cover_every_row_once() {
    for (desc, order) in [(false, Order::Forward), (true, Order::Reverse)] {
        let mut request = request(103, &plan([scan(desc)], &[0]));
        request.ranges = vec![rows(0, 40), rows(45, 46), rows(50, 100)];
        let all = text(&Message::decode(execute(&request).data).unwrap());
        assert_eq!(all.split(' ').count(), 91);
        let mut pages = Vec::new();
        request.paging_size = 10;
        loop {
            let Response { data, range, .. } = execute(&request);
            pages.push(text(&Message::decode(data).unwrap()));
            let Some(covered) = range else { break };
            let rest = match order {
                Order::Forward => KeyRange::new(covered.end().clone(), key(100)),
                Order::Reverse => KeyRange::new(key(0), covered.start().clone()),
            };
            let ranges = request.ranges.iter().map(|range| range.intersect(rest.as_ref().unwrap()));
            request.ranges = ranges.filter(|range| !range.is_empty()).collect();
        }
        assert_eq!((pages.len(), pages.join(" ")), (3, all));
    }
}

#[test]
fn a_chunk_has_a_bitmap_and_offsets() {
    let plan = DagRequest {
        encode_type: EncodeType::TypeChunk as i32,
        ..plan([scan(false), limit(2)], &[1, 2])
    };
    let amounts = [&[2, 0, 0, 0, 1, 0, 0, 0, 0b10][..], &[0; 8], &(-49_i64).to_le_bytes()].concat();
    let offsets = [0_u64, 1, 2].map(u64::to_le_bytes);
    let names = [&[2, 0, 0, 0, 0, 0, 0, 0], offsets.as_flattened(), b"aA"].concat();
    assert_eq!(select(&plan).chunks[0].rows_data, [amounts, names].concat());
}

#[test]
fn statistics_count_all_rows_and_sample_some() {
    let col_req = AnalyzeColumnsReq {
        sample_size: 7,
        sketch_size: 1_000,
        columns_info: scan(false).tbl_scan.unwrap().columns,
        column_groups: vec![AnalyzeColumnGroup { column_offsets: vec![1, 2] }],
        ..Default::default()
    };
    let analyze = AnalyzeReq {
        tp: AnalyzeType::TypeFullSampling as i32,
        col_req: Some(col_req),
        idx_req: None,
    };
    let response = AnalyzeColumnsResp::decode(execute(&request(104, &analyze)).data).unwrap();
    let found = response.row_collector.unwrap();
    assert_eq!((found.count, found.samples.len(), found.null_counts), (100, 7, vec![0, 10, 0, 0]));
    assert_eq!(Vec::from_iter(found.fm_sketch.iter().map(|it| it.hashset.len())), [100, 90, 2, 92]);
}

#[test]
fn statistics_of_single_columns_leave_out_null_and_the_primary_key() {
    let analyze = |columns_info: &[ColumnInfo], cmsketch_width| {
        let col_req = AnalyzeColumnsReq {
            bucket_size: 4,
            sample_size: 7,
            sketch_size: 1_000,
            columns_info: columns_info.into(),
            cmsketch_depth: 2,
            cmsketch_width,
            ..Default::default()
        };
        let request = request(
            104,
            &AnalyzeReq {
                tp: AnalyzeType::TypeColumn as i32,
                col_req: Some(col_req),
                idx_req: None,
            },
        );
        let response = table().execute(&request);
        response.map(|response| AnalyzeColumnsResp::decode(response.data).unwrap())
    };
    let columns = scan(false).tbl_scan.unwrap().columns;
    let found = analyze(&columns, 64).unwrap();
    let histogram = found.pk_hist.unwrap();
    assert_eq!(Vec::from_iter(histogram.buckets.iter().map(|it| it.count)), [32, 64, 96, 100]);
    assert_eq!((histogram.ndv, &histogram.buckets[1].lower_bound[..]), (100, &[8, 2 * 32][..]));
    let [amount, name] = &found.collectors[..] else { panic!("{:?}", found.collectors) };
    assert_eq!((amount.count, amount.null_count, amount.total_size), (90, 10, 90));
    assert_eq!(amount.fm_sketch.as_ref().unwrap().hashset.len(), 90);
    // `a` and `A` have one sort key.
    let is_key = |it: &Bytes| matches!(it[..], [2, 4, 0, b'A' | b'B']);
    assert!(name.samples.len() == 7 && name.samples.iter().all(is_key), "{:?}", name.samples);
    assert_eq!(name.fm_sketch.as_ref().unwrap().hashset.len(), 2);
    let mut counters = name.cm_sketch.as_ref().unwrap().rows[1].counters.clone();
    counters.sort_unstable();
    assert_eq!(counters[60..], [0, 0, 33, 67]);

    let without_key = analyze(&columns[1..], 64).unwrap();
    assert_eq!((without_key.pk_hist, without_key.collectors), (None, found.collectors));
    let too_large = analyze(&vec![columns[1].clone(); 100], 1 << 19);
    assert!(matches!(too_large, Err(Error::TooLarge { .. })), "{too_large:?}");
}

/// The clustered primary key is `(amount, id)`, and only the key of a row has these columns.
#[test]
fn mixed_statistics_have_the_columns_and_the_clustered_key() {
    let handle = |id: i64| [&[3][..], &ordered(id / 4), &[3], &ordered(id)].concat();
    let pair = |id: i64| {
        let key = [&b"t"[..], &ordered(7), b"_r", &handle(id)].concat();
        (key.into(), vec![8, 6, 2, 2, b"aAb"[id as usize % 3]].into())
    };
    let table = Table((0..12).map(pair).collect());
    let mut columns_info = scan(false).tbl_scan.unwrap().columns;
    columns_info[0].pk_handle = false;
    let col_req = AnalyzeColumnsReq {
        sample_size: 100,
        sketch_size: 1_000,
        columns_info,
        primary_column_ids: vec![2, 1],
        ..Default::default()
    };
    let idx_req = AnalyzeIndexReq {
        bucket_size: 2,
        num_columns: 2,
        cmsketch_depth: 1,
        cmsketch_width: 8,
        sketch_size: 1_000,
        ..Default::default()
    };
    let analyze = AnalyzeReq {
        tp: AnalyzeType::TypeMixed as i32,
        col_req: Some(col_req),
        idx_req: Some(idx_req),
    };
    let ranges = vec![KeyRange::prefix(Bytes::from_static(b"t"))];
    let response = table.execute(&Request { ranges, ..request(104, &analyze) }).unwrap();
    let found = AnalyzeMixedResp::decode(response.data).unwrap();

    let columns = found.columns_resp.unwrap();
    let figures = |it: &SampleCollector| (it.count, it.fm_sketch.as_ref().unwrap().hashset.len());
    let figures = Vec::from_iter(columns.collectors.iter().map(figures));
    assert_eq!((columns.pk_hist, figures), (None, vec![(12, 12), (12, 3), (12, 2)]));
    let index = found.index_resp.unwrap();
    let buckets = index.hist.unwrap().buckets;
    let buckets = Vec::from_iter(buckets.iter().map(|it| (it.count, it.upper_bound.to_vec())));
    assert_eq!(buckets, [(8, handle(7)), (12, handle(11))]);
    // Each row counts with both prefixes of its key.
    assert_eq!(index.cms.unwrap().rows[0].counters.iter().sum::<u32>(), 24);

    let sample_index = AnalyzeReq { tp: 3, ..analyze };
    let other = table.execute(&request(104, &sample_index)).unwrap_err();
    assert!(other.to_string().contains("tidb_analyze_version = 2"), "{other}");
}

#[test]
fn a_checksum_is_the_crc_of_key_and_value() {
    let table = Table([("x234".into(), "56789".into())].into());
    let rule = Some(ChecksumRewriteRule { old_prefix: "1".into(), new_prefix: "x".into() });
    let algorithm = ChecksumAlgorithm::Crc64_Xor as i32;
    let request = request(105, &ChecksumRequest { algorithm, rule });
    let request = Request { ranges: vec![KeyRange::ALL], ..request };
    let data = table.execute(&request).unwrap().data;
    let check = ChecksumResponse { checksum: 0x995D_C9BB_DF19_39FA, total_kvs: 1, total_bytes: 9 };
    assert_eq!(ChecksumResponse::decode(data).unwrap(), check);
}

/// TiDB takes a response without data for the end of all responses.
#[test]
fn no_response_of_an_empty_region_is_empty() {
    let statistics = |kind: AnalyzeType| {
        let columns_info = scan(false).tbl_scan.unwrap().columns;
        let analyze = AnalyzeReq {
            tp: kind as i32,
            idx_req: Some(AnalyzeIndexReq { bucket_size: 4, num_columns: 1, ..Default::default() }),
            col_req: Some(AnalyzeColumnsReq { bucket_size: 4, columns_info, ..Default::default() }),
        };
        request(104, &analyze)
    };
    let requests = [
        request(103, &plan([scan(false)], &[0])),
        request(105, &ChecksumRequest::default()),
        statistics(AnalyzeType::TypeIndex),
        statistics(AnalyzeType::TypeCommonHandle),
        statistics(AnalyzeType::TypeColumn),
        statistics(AnalyzeType::TypeMixed),
        statistics(AnalyzeType::TypeFullSampling),
    ];
    let is_empty = |request| Table([].into()).execute(&request).unwrap().data.is_empty();
    assert_eq!(requests.map(is_empty), [false; 7]);
}

#[test]
fn an_unknown_function_and_endless_nesting_are_refused_by_name() {
    let nested = |depth| (0..depth).fold(column(0), |inner, _| call(UnaryNotInt, [inner]));
    assert_eq!(text(&select(&plan([scan(false), selection([nested(499)])], &[0]))), "0");
    let json_search = call_by_number(5020, []);
    for (condition, name) in [(json_search, "signature 5020"), (nested(501), "nested 500 deep")] {
        let request = request(103, &plan([scan(false), selection([condition])], &[0]));
        let error = table().execute(&request).unwrap_err();
        assert!(matches!(&error, Error::Unsupported(text) if text.contains(name)), "{error}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2_000,
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    /// Any function is called on any stored bytes, in a plan with a wrong byte.
    #[test]
    fn malformed_plans_and_rows_never_panic(
        signature in prop_oneof![0..230, 2100..2140, 3100..3150, 4000..4320, 6010..7070],
        arguments in proptest::collection::vec(0..3_i64, 0..4),
        types in proptest::array::uniform2(prop_oneof![0..17, 245..255]),
        row in proptest::collection::vec(prop_oneof![0..12_u8, any::<u8>()], 0..30),
        (position, byte, encode_type, is_index) in (0..200_usize, any::<u8>(), 0..2, any::<bool>()),
    ) {
        let mut source = scan(false);
        let columns = &mut source.tbl_scan.as_mut().unwrap().columns;
        (columns[1].tp, columns[2].tp) = types.into();
        let columns = columns.iter().rev().cloned().collect();
        source.idx_scan = Some(IndexScan { columns, ..Default::default() });
        source.tp = if is_index { ExecType::TypeIndexScan } else { ExecType::TypeTableScan } as i32;
        let children = arguments.into_iter().map(|at| column(at).encode_to_vec().into()).collect();
        let condition = Expr { children, ..call_by_number(signature, []) };
        let plan = plan([source, selection([condition]), top_n(column(1), true, 2)], &[0, 1, 2]);
        let mut encoded = DagRequest { encode_type, flags: 66, ..plan }.encode_to_vec();
        if let Some(wrong) = encoded.get_mut(position) {
            *wrong = byte;
        }
        let mut table = table();
        table.0.retain(|it, _| *it < key(3));
        table.0.insert([&key(3)[..], &row].concat().into(), row.into());
        let request = Request { plan: encoded.into(), ..request(103, &()) };
        if let Ok(response) = table.execute(&request) {
            prop_assert!(SelectResponse::decode(response.data).is_ok());
        }
    }
}
