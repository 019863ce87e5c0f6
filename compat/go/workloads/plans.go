// TiDB's requests on a large region. Each result is compared with one computed from the rows.

package main

import (
	"fmt"
	"hash/crc64"
	"maps"
	"math"
	"slices"

	"github.com/pingcap/kvproto/pkg/coprocessor"
	"github.com/tikv/client-go/v2/tikv"
	"github.com/tikv/client-go/v2/txnkv"
	"github.com/tikv/client-go/v2/util/codec"

	. "kiva/compat/checks"
)

// Types of coprocessor requests.
const (
	dagRequest      = 103
	analyzeRequest  = 104
	checksumRequest = 105
)

// Statements in the recordings.
const (
	aggregateSQL = "select /*+ agg_to_cop(), hash_agg() */ min(amount_text), max(amount_text), " +
		"count(amount_text) from large_rows use index () where true group by ye"
	filterSQL = "replace into sink select id from old_rows use index () " +
		"where (id <= -5 or id is null)"
	topSQL = "select id, ti from large_rows use index (i4) where ti " +
		"order by id desc limit 1 for update"
	pagingSQL = "select id from t where blank"
)

// table is the loaded table, and the rows that it must have.
type table struct {
	client *txnkv.Client
	rows   []row
}

func plans() {
	t := table{client: connectTxn()}
	for position := range *rows {
		t.rows = append(t.rows, rowAt(position))
	}
	if !timed(fmt.Sprintf("load %d rows into one region", *rows), t.load) {
		return
	}
	timed("aggregate", t.aggregate)
	timed("filter", t.filter)
	timed("top-n", t.top)
	timed("analyze", t.analyze)
	timed("checksum", t.checksum)
	timed("paging", t.paging)
}

func (t table) load() {
	fill(t.client, len(t.rows), func(position int) (key, value []byte) {
		return t.rows[position].key(), t.rows[position].value()
	})
	backoff := tikv.NewBackofferWithVars(ctx, backoffMs, nil)
	region := OK(t.client.GetRegionCache().LocateKey(backoff, t.rows[0].key()))
	Expect(region.Contains(t.rows[len(t.rows)-1].key()), "the table has several regions")
}

func (t table) execute(sql string, pageSize uint64) []chunk {
	request := coprocessor.Request{Tp: dagRequest, Data: recordedPlan(sql), PagingSize: pageSize}
	return chunksOf(query(t.client, request))
}

// expectIDs compares the first column of a result with the rows that satisfy a condition.
func (t table) expectIDs(chunks []chunk, condition func(row) bool) {
	var found, expected []int64
	for _, chunk := range chunks {
		found = append(found, chunk.integers()...)
	}
	for _, row := range t.rows {
		if condition(row) {
			expected = append(expected, row.id)
		}
	}
	Expect(slices.Equal(found, expected), "%d rows differ from the %d expected",
		len(found), len(expected))
}

type amounts struct {
	least, greatest string
	count           int64
}

// groups has the aggregates of each year.
type groups map[int64]amounts

func (g groups) add(year int64, more amounts) {
	if old, exists := g[year]; exists {
		more.least = min(more.least, old.least)
		more.greatest = max(more.greatest, old.greatest)
		more.count += old.count
	}
	g[year] = more
}

func (t table) aggregate() {
	found, expected := groups{}, groups{}
	for _, chunk := range t.execute(aggregateSQL, 0) {
		least := chunk.texts()
		greatest := chunk.texts()
		counts := chunk.integers()
		for at, year := range chunk.integers() {
			found.add(year, amounts{least[at], greatest[at], counts[at]})
		}
	}
	for _, row := range t.rows {
		expected.add(int64(row.year), amounts{row.amount, row.amount, 1})
	}
	Expect(maps.Equal(found, expected), "found %v, expected %v", found, expected)
}

func (t table) filter() {
	t.expectIDs(t.execute(filterSQL, 0), func(row row) bool { return row.id <= -5 })
}

func (t table) top() {
	var last int64
	for _, row := range t.rows {
		if row.tiny != 0 {
			last = row.id
		}
	}
	// Each region has a candidate, and the last region has the winner.
	chunks := t.execute(topSQL, 0)
	Expect(len(chunks) > 0, "no row")
	t.expectIDs(chunks[len(chunks)-1:], func(row row) bool { return row.id == last })
}

func (t table) paging() {
	t.expectIDs(t.execute(pagingSQL, pageSizeMin), func(row row) bool { return row.blank != "0" })
}

// analyzePlan returns the request of ANALYZE TABLE for the id and the amount. The recordings have
// only the plans of queries.
func analyzePlan(rate float64) []byte {
	// Fields of a ColumnInfo, an AnalyzeColumnsReq and an AnalyzeReq.
	const idField, typeField, collationField, isHandleField = 1, 2, 3, 21
	const sketchSizeField, columnsField, rateField = 3, 4, 11
	const kindField, requestField = 1, 6
	const intType, varcharType, binaryCollation, fullSampling = 3, 15, -63, 5
	column := func(id, kind int64) encoder {
		named := encoder{}.integer(idField, id).integer(typeField, kind)
		return named.integer(collationField, binaryCollation)
	}
	request := encoder{}.
		integer(sketchSizeField, 10_000).
		part(columnsField, column(idColumn, intType).integer(isHandleField, 1)).
		part(columnsField, column(amountColumn, varcharType)).
		double(rateField, rate)
	return encoder{}.integer(kindField, fullSampling).part(requestField, request)
}

func (t table) analyze() {
	// Fields of an AnalyzeColumnsResp, its collector, and a sample.
	const collectorField, samplesField, countField, valuesField = 3, 1, 3, 1
	const samplesWanted = 110_000
	rate := min(1, samplesWanted/float64(len(t.rows)))
	request := coprocessor.Request{Tp: analyzeRequest, Data: analyzePlan(rate)}
	count := 0
	sampled := map[int64]bool{}
	for _, data := range query(t.client, request) {
		collector := decode(decode(data).first(collectorField))
		count += int(collector.integers[countField])
		for _, sample := range collector.parts[samplesField] {
			values := decode(sample).parts[valuesField]
			id := integerOf(values[0])
			amount := rowAt(int(id - firstID)).amount
			Expect(textOf(values[1]) == amount, "the sample of row %d is wrong", id)
			sampled[id] = true
		}
	}
	Expect(count == len(t.rows), "%d rows are counted", count)
	// Chance accounts for 0.3 %.
	deviation := float64(len(sampled))/(rate*float64(count)) - 1
	Expect(math.Abs(deviation) < 0.05, "%d rows are sampled at the rate %f", len(sampled), rate)
}

// Flags of encoded values.
const (
	compactBytesFlag = 2
	intFlag          = 3
	varintFlag       = 8
)

func integerOf(datum []byte) int64 {
	decodeInteger := codec.DecodeVarint
	if datum[0] != varintFlag {
		Expect(datum[0] == intFlag, "%x is no integer", datum)
		decodeInteger = codec.DecodeInt
	}
	_, value, err := decodeInteger(datum[1:])
	return OK(value, err)
}

func textOf(datum []byte) string {
	text, size, err := codec.DecodeVarint(datum[1:])
	Expect(err == nil && datum[0] == compactBytesFlag && int(size) == len(text), "%x is no text", datum)
	return string(text)
}

// checksum sums the table as ADMIN CHECKSUM TABLE does, whose plan has only default values.
func (t table) checksum() {
	// Fields of a ChecksumResponse.
	const checksumField, pairsField, sizeField = 1, 2, 3
	var found, expected struct{ checksum, pairs, size uint64 }
	for _, data := range query(t.client, coprocessor.Request{Tp: checksumRequest}) {
		response := decode(data).integers
		found.checksum ^= response[checksumField]
		found.pairs += response[pairsField]
		found.size += response[sizeField]
	}
	polynomial := crc64.MakeTable(crc64.ECMA)
	for _, row := range t.rows {
		pair := append(row.key(), row.value()...)
		expected.checksum ^= crc64.Checksum(pair, polynomial)
		expected.pairs++
		expected.size += uint64(len(pair))
	}
	Expect(found == expected, "found %+v, expected %+v", found, expected)
}
