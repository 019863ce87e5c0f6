//! The largest plans that TiDB sends, which are all below the limits.

use super::*;

fn matching_ids(condition: Expr) -> String {
    text(&select(&plan([scan(false), selection([condition])], &[0])))
}

/// A prepared statement has up to 65,535 parameters.
#[test]
fn a_list_may_have_a_constant_for_each_parameter_of_a_statement() {
    let field_type = Some(FieldType { tp: BIGINT, ..Default::default() });
    let constants =
        (98..).take(65_535).map(|id| Expr { field_type: field_type.clone(), ..int(id) });
    let arguments = [column(0)].into_iter().chain(constants);
    let children = arguments.map(|argument| argument.encode_to_vec().into()).collect();
    assert_eq!(matching_ids(Expr { children, ..call(InInt, []) }), "98 99");
}

#[test]
fn chains_may_have_thousands_of_terms() {
    let or_id = |chain, id| call(LogicalOr, [chain, call(EQInt, [column(0), int(id)])]);
    assert_eq!(matching_ids((98..3_000).fold(int(0), or_id)), "98 99");
    let and_not_id = |chain, id| call(LogicalAnd, [chain, call(NEInt, [column(0), int(id)])]);
    assert_eq!(matching_ids((2..3_000).fold(int(1), and_not_id)), "0 1");
}

/// Each division would warn in row 0, which the first term has decided.
#[test]
fn a_chain_evaluates_only_the_terms_that_a_row_needs() {
    let division = || call(IntDivideInt, [int(0), column(0)]);
    let first = call(EQInt, [column(0), int(0)]);
    let chain = (0..6).fold(first, |chain, _| call(LogicalOr, [chain, division()]));
    let response = select(&plan([scan(false), selection([chain])], &[0]));
    assert_eq!((text(&response).as_str(), response.warning_count), ("0", 0));
}

#[test]
fn a_table_may_have_4096_columns() {
    let column = |column_id| ColumnInfo { column_id, tp: BIGINT, ..Default::default() };
    let mut source = scan(false);
    source.tbl_scan.as_mut().unwrap().columns.extend((4..=4_096).map(column));
    let found = text(&select(&plan([source, limit(1)], &Vec::from_iter(0..4_096))));
    assert_eq!(found.split(' ').count(), 4_096);
}

/// TiDB puts up to 25,000 ranges into a request, such as the rows of an index lookup.
#[test]
fn a_request_may_have_25000_ranges() {
    let ranges = (0..25_000).map(|id| rows(2 * id, 2 * id + 1)).collect();
    let response = execute(&Request { ranges, ..request(103, &plan([scan(false)], &[0])) });
    assert_eq!(text(&Message::decode(response.data).unwrap()).split(' ').count(), 50);
}
