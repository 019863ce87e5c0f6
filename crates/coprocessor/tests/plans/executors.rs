//! Executors and limits for which TiDB's built-in store is no reference.

use super::*;

fn by(expr: Expr) -> Vec<ByItem> {
    vec![ByItem { expr: Some(expr), desc: false }]
}

/// Number that 30 adjacent rows have in common.
fn thirties() -> Expr {
    call(IntDivideInt, [column(0), int(30)])
}

fn keyed(limit: Limit) -> DagRequest {
    plan(
        [
            scan(false),
            PlanStep { tp: ExecType::TypeLimit as i32, limit: Some(limit), ..Default::default() },
        ],
        &[0],
    )
}

#[test]
fn a_limit_and_a_top_n_apply_to_each_partition() {
    let first = keyed(Limit { limit: 2, partition_by: by(thirties()), ..Default::default() });
    assert_eq!(text(&select(&first)), "0 1 30 31 60 61 90 91");
    let mut largest = top_n(column(1), true, 2);
    largest.top_n.as_mut().unwrap().partition_by = by(thirties());
    assert_eq!(text(&select(&plan([scan(false), largest], &[0]))), "29 28 59 58 89 88 99 98");
}

#[test]
fn a_limit_passes_the_rows_that_tie_with_its_last_and_stops_the_scan() {
    let with_ties = |limit, key| {
        let plan = keyed(Limit { limit, truncate_key_expr: vec![key], ..Default::default() });
        let response = execute(&request(103, &plan));
        (text(&Message::decode(response.data).unwrap()), response.scanned < 100)
    };
    let ids = |count| (Vec::from_iter((0..count).map(|id: i32| id.to_string())).join(" "), true);
    assert_eq!([0, 30, 31].map(|limit| with_ties(limit, thirties())), [0, 30, 60].map(ids));
    // `a` and `A` are equal in their collation.
    assert_eq!(with_ties(1, column(2)), ids(2));
}

#[test]
fn the_hidden_column_of_the_commit_timestamp_is_null() {
    let mut source = scan(false);
    source.tbl_scan.as_mut().unwrap().columns[1].column_id = -5;
    assert_eq!(text(&select(&plan([source, limit(3)], &[0, 1]))), "0 NULL 1 NULL 2 NULL");
}

#[test]
fn infinity_is_no_decimal_and_an_exponent_of_64_bits_overflows() {
    let error_of_cast = |signature, kind: ExprType, sql_type, constant: Vec<u8>| {
        let of = |tp| Some(FieldType { tp, flen: -1, decimal: -1, ..Default::default() });
        let constant =
            Expr { tp: kind as i32, val: constant.into(), field_type: of(sql_type), ..int(0) };
        let cast = Expr { field_type: of(246), ..call(signature, [constant]) };
        let error = select(&plan([scan(false), selection([cast])], &[0])).error.unwrap();
        format!("{} {}", error.code, error.msg)
    };
    let infinity = (f64::INFINITY.to_bits() | 1 << 63).to_be_bytes();
    let error = error_of_cast(CastRealAsDecimal, ExprType::Float64, 5, infinity.into());
    assert_eq!(error, "1292 Truncated incorrect DECIMAL value: 'Inf'");
    let error = error_of_cast(
        CastStringAsDecimal,
        ExprType::String,
        VARCHAR,
        format!("1e{}", u64::MAX).into(),
    );
    assert!(error.starts_with("1690 "), "{error}");
}

#[test]
fn a_large_plan_with_names_is_run() {
    let mut source = scan(false);
    source.tbl_scan.as_mut().unwrap().columns[2].elems = vec!["b".into(); 10_000];
    assert_eq!(text(&select(&plan([source, limit(1)], &[0]))), "0");
}

#[test]
fn a_plan_of_many_empty_messages_is_refused_before_it_is_decoded() {
    let arguments = Expr { children: vec![Bytes::new(); 1 << 20], ..call(InInt, []) };
    let nested = plan([scan(false), selection([arguments])], &[0]).encode_to_vec();
    for encoded in [[0x12, 0].repeat(1 << 20), nested] {
        let error = table().execute(&Request { plan: encoded.into(), ..request(103, &()) });
        assert!(matches!(error, Err(Error::TooLarge { what: "decoded plan", .. })), "{error:?}");
    }
}
