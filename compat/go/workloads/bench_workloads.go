// Workloads of the load generator. Each loads its data, and returns its operation.

package main

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/pingcap/kvproto/pkg/coprocessor"
	"github.com/tikv/client-go/v2/config"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/client-go/v2/txnkv"

	. "kiva/compat/checks"
)

const scanLimit = 100

var benchWorkloads = map[string]func(benchPlan) operation{
	"raw-put":           benchPlan.rawPut,
	"raw-get":           benchPlan.rawGet,
	"txn-commit":        benchPlan.commit,
	"snapshot-scan":     benchPlan.scan,
	"queue":             benchPlan.queue,
	"first-row":         benchPlan.firstRow,
	"last-row":          benchPlan.lastRow,
	"first-row-by-plan": benchPlan.firstRowByPlan,
}

func benchKey(position int) []byte {
	return fmt.Appendf(nil, "bench/%010d", position)
}

// pairs returns all keys with their values.
func (p benchPlan) pairs() (keys, values [][]byte) {
	for position := range p.keys {
		keys = append(keys, benchKey(position))
		values = append(values, noise(position, p.valueSize))
	}
	return keys, values
}

// ownPosition chooses a key that no other client writes.
func (p benchPlan) ownPosition(client int) int {
	return client + p.clients*rand.IntN(p.keys/p.clients)
}

func (p benchPlan) rawPut() operation {
	raw := OK(rawkv.NewClient(ctx, []string{*address}, config.Security{}))
	keys, values := p.pairs()
	return func(client int) {
		Must(raw.Put(ctx, keys[p.ownPosition(client)], values[rand.IntN(p.keys)]))
	}
}

func (p benchPlan) rawGet() operation {
	raw := OK(rawkv.NewClient(ctx, []string{*address}, config.Security{}))
	keys, values := p.pairs()
	Must(raw.BatchPut(ctx, keys, values))
	return func(int) {
		at := rand.IntN(p.keys)
		Expect(bytes.Equal(OK(raw.Get(ctx, keys[at])), values[at]), "a value is wrong")
	}
}

// commit writes one key in one phase, as TiDB does.
func (p benchPlan) commit() operation {
	store := connectTxn()
	keys, values := p.pairs()
	return func(client int) {
		txn := OK(store.Begin())
		txn.SetEnable1PC(true)
		txn.SetEnableAsyncCommit(true)
		Must(txn.Set(keys[p.ownPosition(client)], values[rand.IntN(p.keys)]))
		Must(txn.Commit(ctx))
	}
}

func (p benchPlan) scan() operation {
	store := connectTxn()
	keys, values := p.pairs()
	fill(store, p.keys, func(at int) (key, value []byte) { return keys[at], values[at] })
	return func(int) {
		first := rand.IntN(p.keys - scanLimit)
		snapshot := store.GetSnapshot(now(store))
		snapshot.SetScanBatchSize(scanLimit)
		pairs := OK(snapshot.Iter(keys[first], nil))
		for at := first; at < first+scanLimit; at++ {
			if at > first {
				Must(pairs.Next())
			}
			Expect(bytes.Equal(pairs.Value(), values[at]), "a value is wrong")
		}
	}
}

// tableWithGap loads a table, and deletes its rows from a position on.
func (p benchPlan) tableWithGap(first int) *txnkv.Client {
	store := connectTxn()
	fill(store, p.keys+p.deleted, func(at int) (key, value []byte) {
		return rowAt(at).key(), rowAt(at).value()
	})
	end := first + p.deleted
	for ; first < end; first += rowsPerTxn {
		txn := OK(store.Begin())
		txn.SetEnable1PC(true)
		for at := first; at < min(first+rowsPerTxn, end); at++ {
			Must(txn.Delete(rowAt(at).key()))
		}
		Must(txn.Commit(ctx))
	}
	return store
}

// shortSnapshot returns a snapshot with the smallest pages that the client allows.
func shortSnapshot(store *txnkv.Client) *txnkv.KVSnapshot {
	snapshot := store.GetSnapshot(now(store))
	snapshot.SetScanBatchSize(2)
	return snapshot
}

// queue moves the first row to the end, and searches it from the start each time. For one client.
func (p benchPlan) queue() operation {
	store := p.tableWithGap(0)
	first := p.deleted
	return func(int) {
		txn := OK(store.Begin())
		txn.SetEnable1PC(true)
		txn.GetSnapshot().SetScanBatchSize(2)
		found := OK(txn.Iter(tablePrefix(), nil)).Key()
		Expect(bytes.Equal(found, rowAt(first).key()), "the first row is wrong")
		last := rowAt(first + p.keys)
		Must(txn.Delete(found))
		Must(txn.Set(last.key(), last.value()))
		Must(txn.Commit(ctx))
		first++
	}
}

func (p benchPlan) firstRow() operation {
	store := p.tableWithGap(0)
	return func(int) {
		found := OK(shortSnapshot(store).Iter(tablePrefix(), nil))
		Expect(bytes.Equal(found.Key(), rowAt(p.deleted).key()), "the first row is wrong")
	}
}

func (p benchPlan) lastRow() operation {
	store := p.tableWithGap(p.keys)
	return func(int) {
		found := OK(shortSnapshot(store).IterReverse(kv.PrefixNextKey(tablePrefix()), nil))
		Expect(bytes.Equal(found.Key(), rowAt(p.keys-1).key()), "the last row is wrong")
	}
}

func (p benchPlan) firstRowByPlan() operation {
	store := p.tableWithGap(0)
	request := coprocessor.Request{Tp: dagRequest, Data: firstRowPlan()}
	return func(int) {
		found := chunksOf(query(store, request))[0].integers()
		Expect(slices.Equal(found, []int64{rowAt(p.deleted).id}), "the first row is %v", found)
	}
}

// firstRowPlan returns the plan of `SELECT id FROM t ORDER BY id LIMIT 1`.
func firstRowPlan() []byte {
	// Fields of a ColumnInfo, a TableScan, a Limit, an Executor and a DAGRequest.
	const idField, typeField, isHandleField = 1, 2, 21
	const tableField, columnsField = 1, 2
	const countField = 1
	const kindField, scanField, limitField = 1, 2, 7
	const executorsField, outputField, encodingField = 2, 5, 8
	const intType, scanKind, limitKind, chunkEncoding = 3, 0, 5, 1
	id := encoder{}.integer(idField, idColumn).integer(typeField, intType).integer(isHandleField, 1)
	scan := encoder{}.integer(tableField, tableID).part(columnsField, id)
	limit := encoder{}.integer(countField, 1)
	return encoder{}.
		part(executorsField, encoder{}.integer(kindField, scanKind).part(scanField, scan)).
		part(executorsField, encoder{}.integer(kindField, limitKind).part(limitField, limit)).
		integer(outputField, 0).
		integer(encodingField, chunkEncoding)
}
