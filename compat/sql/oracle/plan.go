//go:build ignore

package main

import (
	"fmt"
	"maps"
	"slices"

	"github.com/pingcap/tidb/pkg/parser/mysql"
	"github.com/pingcap/tidb/pkg/util/codec"
	"github.com/pingcap/tipb/go-tipb"
)

// projectSortKeys replaces the top-n after a table scan by a projection of its keys and of the
// scanned columns. TiDB pushes any function down in a sort key, but only a few in a projection.
func projectSortKeys(plan *tipb.DAGRequest) bool {
	scan, last := plan.Executors[0].TblScan, plan.Executors[len(plan.Executors)-1]
	if scan == nil || last.TopN == nil {
		return false
	}
	var results []*tipb.Expr
	for _, key := range last.TopN.OrderBy {
		results = append(results, widened(key.Expr))
	}
	for position, it := range scan.Columns {
		results = append(results, &tipb.Expr{
			Tp:  tipb.ExprType_ColumnRef,
			Val: codec.EncodeInt(nil, int64(position)),
			FieldType: &tipb.FieldType{
				Tp: it.Tp, Flag: uint32(it.Flag), Flen: it.ColumnLen, Decimal: it.Decimal,
				Collate: it.Collation, Elems: it.Elems,
			},
		})
	}
	*last = tipb.Executor{Tp: tipb.ExecType_TypeProjection, Projection: &tipb.Projection{Exprs: results}}
	plan.OutputOffsets = nil
	for position := range results {
		plan.OutputOffsets = append(plan.OutputOffsets, uint32(position))
	}
	return true
}

// widened casts a FLOAT to a DOUBLE: the store's projection garbles a computed FLOAT.
func widened(it *tipb.Expr) *tipb.Expr {
	if it.FieldType.Tp != int32(mysql.TypeFloat) {
		return it
	}
	return &tipb.Expr{
		Tp: tipb.ExprType_ScalarFunc, Sig: tipb.ScalarFuncSig_CastRealAsReal, Children: []*tipb.Expr{it},
		FieldType: &tipb.FieldType{Tp: int32(mysql.TypeDouble), Flen: -1, Decimal: -1},
	}
}

// featuresOf names what a plan exercises. Signatures begin with a capital letter.
func featuresOf(plan *tipb.DAGRequest) []string {
	features := map[string]bool{}
	add := func(format string, arguments ...any) { features[fmt.Sprintf(format, arguments...)] = true }
	var visit func(expressions ...*tipb.Expr)
	visit = func(expressions ...*tipb.Expr) {
		for _, it := range expressions {
			if it.Tp == tipb.ExprType_ScalarFunc {
				add("%v", it.Sig)
			} else {
				add("expression %v", it.Tp)
			}
			visit(it.Children...)
		}
	}
	add("flags %d", plan.Flags)
	for _, step := range plan.Executors {
		add("executor %v in %v", step.Tp, plan.EncodeType)
		if scan := step.TblScan; scan != nil {
			add("table %d descending %v", scan.TableId, scan.Desc)
		}
		if scan := step.IdxScan; scan != nil {
			add("index %d of %d", scan.IndexId, scan.TableId)
			add("index descending %v unique %v", scan.Desc, scan.GetUnique())
		}
		for _, column := range slices.Concat(step.TblScan.GetColumns(), step.IdxScan.GetColumns()) {
			add("column %d of type %d in %v", min(column.ColumnId, 0), column.Tp, plan.EncodeType)
		}
		if len(step.TopN.GetPartitionBy())+len(step.Limit.GetPartitionBy()) > 0 {
			add("partitions in %v", step.Tp)
		}
		if len(step.Limit.GetTruncateKeyExpr()) > 0 {
			add("truncated keys")
		}
		visit(slices.Concat(step.Selection.GetConditions(), step.Projection.GetExprs(),
			step.Aggregation.GetGroupBy(), step.Aggregation.GetAggFunc())...)
		for _, key := range step.TopN.GetOrderBy() {
			visit(key.Expr)
		}
	}
	return slices.Sorted(maps.Keys(features))
}
