//go:build ignore

package main

import (
	"fmt"
	"maps"
	"slices"

	"github.com/pingcap/tidb/pkg/parser/mysql"
	"github.com/pingcap/tidb/pkg/types"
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
	// As datums, the store would cut the results to their declared types.
	plan.OutputOffsets, plan.EncodeType = nil, tipb.EncodeType_TypeChunk
	for position := range results {
		plan.OutputOffsets = append(plan.OutputOffsets, uint32(position))
	}
	return true
}

// widened casts a FLOAT or a BIT to a wider type: the store's projection garbles computed ones.
func widened(it *tipb.Expr) *tipb.Expr {
	wide := &tipb.FieldType{Flen: -1, Decimal: -1, Flag: it.FieldType.Flag}
	cast := &tipb.Expr{Tp: tipb.ExprType_ScalarFunc, Children: []*tipb.Expr{it}, FieldType: wide}
	switch byte(it.FieldType.Tp) {
	case mysql.TypeFloat:
		cast.Sig, wide.Tp = tipb.ScalarFuncSig_CastRealAsReal, int32(mysql.TypeDouble)
	case mysql.TypeBit:
		cast.Sig, wide.Tp = tipb.ScalarFuncSig_CastIntAsInt, int32(mysql.TypeLonglong)
	default:
		return it
	}
	return cast
}

// forReference returns a copy of a plan to which the built-in store gives the answer that TiDB
// expects from Kiva.
func forReference(encoded []byte) []byte {
	var plan tipb.DAGRequest
	check(plan.Unmarshal(encoded))
	// The replay has no rows for a lookup, so Kiva returns the index entries.
	for _, channel := range plan.IntermediateOutputChannels {
		plan.Executors, plan.OutputOffsets = plan.Executors[:channel.ExecutorIdx-1], channel.OutputOffsets
		plan.Executors[len(plan.Executors)-1].ParentIdx, plan.IntermediateOutputChannels = nil, nil
	}
	// A cast to BINARY carries the collation of the connection, so the store would not pad it.
	walk(&plan, func(it *tipb.Expr) {
		if of := it.FieldType; of.GetCharset() == "binary" && types.IsString(byte(of.Tp)) {
			of.Collate = -mysql.BinaryDefaultCollationID
		}
	})
	// The store gives every constant TIME six digits after the point.
	var durations []*tipb.Expr
	walk(&plan, func(it *tipb.Expr) {
		if it.Tp == tipb.ExprType_MysqlDuration {
			durations = append(durations, it)
		}
	})
	for _, it := range durations {
		constant := *it
		it.Tp, it.Sig = tipb.ExprType_ScalarFunc, tipb.ScalarFuncSig_CastDurationAsDuration
		it.Val, it.Children = nil, []*tipb.Expr{&constant}
	}
	return must(plan.Marshal())
}

// walk visits all expressions of a plan.
func walk(plan *tipb.DAGRequest, visit func(*tipb.Expr)) {
	var open []*tipb.Expr
	for _, step := range plan.Executors {
		open = slices.Concat(open, step.Selection.GetConditions(), step.Projection.GetExprs(),
			step.Aggregation.GetGroupBy(), step.Aggregation.GetAggFunc())
		for _, key := range step.TopN.GetOrderBy() {
			open = append(open, key.Expr)
		}
	}
	for len(open) > 0 {
		visit(open[0])
		open = append(open[1:], open[0].Children...)
	}
}

// featuresOf names what a plan exercises. Signatures begin with a capital letter.
func featuresOf(plan *tipb.DAGRequest) []string {
	features := map[string]bool{}
	add := func(format string, arguments ...any) { features[fmt.Sprintf(format, arguments...)] = true }
	walk(plan, func(it *tipb.Expr) {
		if it.Tp == tipb.ExprType_ScalarFunc {
			add("%v", it.Sig)
		} else {
			add("expression %v", it.Tp)
		}
	})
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
	}
	return slices.Sorted(maps.Keys(features))
}
