//go:build ignore

package main

import (
	"context"
	"errors"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pingcap/kvproto/pkg/coprocessor"
	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/pingcap/tidb/pkg/kv"
	"github.com/pingcap/tidb/pkg/tablecodec"
	"github.com/pingcap/tipb/go-tipb"
	"github.com/tikv/client-go/v2/tikv"
	"github.com/tikv/client-go/v2/tikvrpc"
	"github.com/tikv/client-go/v2/util/async"
	"google.golang.org/protobuf/encoding/protowire"
)

// recorder stands between TiDB and its store. It writes the messages that
// crates/coprocessor/tests/plans/recording.rs declares.
type recorder struct {
	tikv.Client
	store kv.Storage
	// Rows as TiDB wrote them, by key: the store converts those of the old format.
	written sync.Map
	// Ids of the tables that have not changed since their pairs were recorded.
	unchanged sync.Map

	mutex  sync.Mutex
	out    io.Writer
	sql    string
	tables map[int64]map[string]string
	cover  int
	seen   map[string]int
	plans  int
}

func newRecorder(out io.Writer, cover int) *recorder {
	tables := map[int64]map[string]string{}
	return &recorder{out: out, cover: cover, tables: tables, seen: map[string]int{}}
}

// begin names the statement to which the next plans belong.
func (r *recorder) begin(sql string) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.sql = sql
}

func (r *recorder) wantsProjection() bool {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	return strings.Contains(r.sql, "/* project */")
}

func (r *recorder) SendRequestAsync(
	ctx context.Context, address string, request *tikvrpc.Request, done async.Callback[*tikvrpc.Response],
) {
	go func() { done.Schedule(r.SendRequest(ctx, address, request, time.Minute)) }()
}

func (r *recorder) SendRequest(
	ctx context.Context, address string, request *tikvrpc.Request, timeout time.Duration,
) (*tikvrpc.Response, error) {
	if request.Type == tikvrpc.CmdPrewrite {
		return r.prewrite(ctx, address, request, timeout)
	}
	if request.Type != tikvrpc.CmdCop || request.Cop().Tp != kv.ReqTypeDAG ||
		strings.Contains(request.RequestSource, "internal") {
		return r.Client.SendRequest(ctx, address, request, timeout)
	}
	// TiDB cancels a request once it has enough rows.
	ctx = context.WithoutCancel(ctx)
	ask := func(plan []byte, ranges []*coprocessor.KeyRange) (answer *coprocessor.Response) {
		defer func() {
			if recover() != nil {
				answer = &coprocessor.Response{OtherError: "the built-in store panicked"}
			}
		}()
		// Where a page ends is up to the store, so only whole answers can be compared.
		body, envelope := *request.Cop(), *request
		body.Data, body.Ranges, body.PagingSize, envelope.Req = plan, ranges, 0, &body
		return must(r.Client.SendRequest(ctx, address, &envelope, timeout)).Resp.(*coprocessor.Response)
	}
	var plan tipb.DAGRequest
	check(plan.Unmarshal(request.Cop().Data))
	// Nobody reads the result of such a query, so it is empty.
	if r.wantsProjection() {
		if projectSortKeys(&plan) {
			r.record(request.Cop(), &plan, ask)
		}
		return &tikvrpc.Response{Resp: &coprocessor.Response{}}, nil
	}
	answer := ask(request.Cop().Data, request.Cop().Ranges)
	if answer.RegionError == nil && answer.Locked == nil {
		r.record(request.Cop(), &plan, ask)
	}
	return &tikvrpc.Response{Resp: answer}, nil
}

func (r *recorder) prewrite(
	ctx context.Context, address string, request *tikvrpc.Request, timeout time.Duration,
) (*tikvrpc.Response, error) {
	rows := map[string]string{}
	for _, mutation := range request.Prewrite().Mutations {
		r.unchanged.Delete(tablecodec.DecodeTableID(mutation.Key))
		if len(mutation.Value) > 0 && tablecodec.IsRecordKey(mutation.Key) {
			rows[string(mutation.Key)] = string(mutation.Value)
		}
	}
	response, err := r.Client.SendRequest(ctx, address, request, timeout)
	if err == nil && len(response.Resp.(*kvrpcpb.PrewriteResponse).Errors) == 0 {
		for key, row := range rows {
			r.written.Store(key, row)
		}
	}
	return response, err
}

type asker func(plan []byte, ranges []*coprocessor.KeyRange) *coprocessor.Response

func (r *recorder) record(request *coprocessor.Request, plan *tipb.DAGRequest, ask asker) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if !isQuery(r.sql) {
		return
	}
	features := featuresOf(plan)
	isRare := func(feature string) bool { return r.seen[feature] < r.cover }
	if r.cover > 0 && !slices.ContainsFunc(features, isRare) {
		return
	}
	var record []byte
	for _, it := range request.Ranges {
		record = append(record, r.changedPairs(tablecodec.DecodeTableID(it.Start), request.StartTs)...)
	}
	encoded := must(plan.Marshal())
	record = field(field(record, 2, r.sql), 3, encoded)
	encoded = forReference(encoded)
	answer, err := answerTo(ask, encoded, request.Ranges)
	if err == nil {
		record = field(record, 4, answer)
	} else {
		// One row's error would hide the values of all others.
		for _, key := range r.keysIn(request.Ranges) {
			one := []*coprocessor.KeyRange{{Start: []byte(key), End: []byte(key + "\x00")}}
			if answer, _ := answerTo(ask, encoded, one); answer != nil {
				record = field(record, 4, answer)
			}
		}
	}
	for _, feature := range features {
		r.seen[feature]++
		record = field(record, 5, feature)
	}
	r.plans++
	must(r.out.Write(protowire.AppendBytes(nil, record)))
}

func (r *recorder) keysIn(ranges []*coprocessor.KeyRange) (keys []string) {
	for _, it := range ranges {
		for key := range r.tables[tablecodec.DecodeTableID(it.Start)] {
			if string(it.Start) <= key && key < string(it.End) {
				keys = append(keys, key)
			}
		}
	}
	slices.Sort(keys)
	return keys
}

// answerTo returns the encoded answer, if there is one, and the error in it.
func answerTo(ask asker, plan []byte, ranges []*coprocessor.KeyRange) (answer []byte, err error) {
	response := ask(plan, ranges)
	if response.OtherError != "" || response.RegionError != nil {
		return nil, errors.New("no answer")
	}
	var result tipb.SelectResponse
	check(result.Unmarshal(response.Data))
	if result.Error != nil {
		err = errors.New(result.Error.Msg)
	}
	slices.SortFunc(result.Warnings, func(a, b *tipb.Error) int { return strings.Compare(a.Msg, b.Msg) })
	result.Warnings = slices.CompactFunc(result.Warnings, func(a, b *tipb.Error) bool { return a.Msg == b.Msg })
	result.ExecutionSummaries = nil
	for _, it := range ranges {
		answer = field(answer, 1, pair(it.Start, it.End))
	}
	return field(answer, 2, must(result.Marshal())), err
}

// changedPairs encodes the pairs of a table that differ from the recorded ones.
func (r *recorder) changedPairs(table int64, timestamp uint64) (changes []byte) {
	if _, isUnchanged := r.unchanged.Swap(table, true); isUnchanged {
		return nil
	}
	before, now, prefix := r.tables[table], map[string]string{}, tablecodec.GenTablePrefix(table)
	pairs := must(r.store.GetSnapshot(kv.NewVersion(timestamp)).Iter(prefix, prefix.PrefixNext()))
	defer pairs.Close()
	for ; pairs.Valid(); check(pairs.Next()) {
		key, value := string(pairs.Key()), string(pairs.Value())
		if row, ok := r.written.Load(key); ok {
			value = row.(string)
		}
		if now[key] = value; before[key] != value {
			changes = field(changes, 1, pair(key, value))
		}
		delete(before, key)
	}
	for _, deleted := range slices.Sorted(maps.Keys(before)) {
		changes = field(changes, 1, pair(deleted, ""))
	}
	r.tables[table] = now
	return changes
}

func pair[T ~string | ~[]byte](first, second T) []byte {
	return field(field(nil, 1, first), 2, second)
}

func field[T ~string | ~[]byte](message []byte, tag protowire.Number, value T) []byte {
	return protowire.AppendBytes(protowire.AppendTag(message, tag, protowire.BytesType), []byte(value))
}
