// Access patterns of JuiceFS, which keeps its metadata in transactional keys, and can keep the
// blocks of its files in raw ones.

package main

import (
	"bytes"
	"fmt"
	"time"

	"github.com/pingcap/kvproto/pkg/pdpb"
	"github.com/tikv/client-go/v2/config"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/oracle"
	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/client-go/v2/txnkv"

	. "kiva/compat/checks"
)

const (
	// Keys that JuiceFS asks for in one scan, whatever the size of their values.
	pageSize  = 10_240
	blockSize = 4 << 20
	inodeSize = 100
)

// series is a sequence of pairs with one prefix, in the order of their keys.
type series struct {
	prefix    string
	count     int
	valueSize int
	// Distinguishes the values of an overwrite.
	version int
}

func (s series) pairAt(position int) (key, value []byte) {
	key = fmt.Appendf(nil, "%s%09d", s.prefix, position)
	return key, noise(s.version*s.count+position, s.valueSize)
}

func (s series) bounds() (start, end []byte) {
	return []byte(s.prefix), kv.PrefixNextKey([]byte(s.prefix))
}

func (s series) expect(position int, key, value []byte) {
	expectedKey, expectedValue := s.pairAt(position)
	Expect(bytes.Equal(key, expectedKey), "found the key %q, expected %q", key, expectedKey)
	Expect(bytes.Equal(value, expectedValue), "the value of %q is wrong", key)
}

// listRaw reads the series as JuiceFS lists objects: a short page is the last one.
func (s series) listRaw(client *rawkv.Client) {
	start, end := s.bounds()
	position := 0
	for {
		keys, values, err := client.Scan(ctx, start, end, pageSize)
		Must(err)
		for at, key := range keys {
			s.expect(position, key, values[at])
			position++
		}
		if len(keys) < pageSize {
			break
		}
		start = kv.NextKey(keys[len(keys)-1])
	}
	Expect(position == s.count, "%d of %d keys are listed", position, s.count)
}

// scan reads the series from a snapshot, and pauses after each page.
func (s series) scan(snapshot *txnkv.KVSnapshot, keysPerPage int, pause time.Duration) {
	snapshot.SetScanBatchSize(keysPerPage)
	snapshot.SetNotFillCache(true)
	snapshot.SetPriority(txnkv.PriorityLow)
	pairs := OK(snapshot.Iter(s.bounds()))
	defer pairs.Close()
	position := 0
	for ; pairs.Valid(); Must(pairs.Next()) {
		s.expect(position, pairs.Key(), pairs.Value())
		position++
		if position%keysPerPage == 0 {
			time.Sleep(pause)
		}
	}
	Expect(position == s.count, "%d of %d keys are scanned", position, s.count)
}

func connectRaw() *rawkv.Client {
	return OK(rawkv.NewClient(ctx, []string{*address}, config.Security{}))
}

func connectTxn() *txnkv.Client {
	return OK(txnkv.NewClient([]string{*address}))
}

func now(client *txnkv.Client) uint64 {
	return OK(client.CurrentTimestamp(oracle.GlobalTxnScope))
}

func pages() {
	timed(fmt.Sprintf("%d raw keys in pages of %d", *files, pageSize), func() {
		objects := series{prefix: "object/", count: *files, valueSize: inodeSize}
		client := connectRaw()
		for first := 0; first < objects.count; first += pageSize {
			var keys, values [][]byte
			for position := first; position < min(first+pageSize, objects.count); position++ {
				key, value := objects.pairAt(position)
				keys, values = append(keys, key), append(values, value)
			}
			Must(client.BatchPut(ctx, keys, values))
		}
		objects.listRaw(client)
	})
	timed(fmt.Sprintf("%d transactional keys in pages of %d", *files, pageSize), func() {
		inodes := series{prefix: "inode/", count: *files, valueSize: inodeSize}
		client := connectTxn()
		fill(client, inodes.count, inodes.pairAt)
		inodes.scan(client.GetSnapshot(now(client)), pageSize, 0)
	})
}

func rawBlocks() {
	timed(fmt.Sprintf("%d raw values of 4 MiB in one page", *blocks), func() {
		volume := series{prefix: "chunks/", count: *blocks, valueSize: blockSize}
		client := connectRaw()
		for position := range volume.count {
			key, value := volume.pairAt(position)
			Must(client.Put(ctx, key, value))
		}
		volume.listRaw(client)
	})
}

func txnBlocks() {
	timed(fmt.Sprintf("%d transactional values of 4 MiB in one page", *blocks), func() {
		volume := series{prefix: "slices/", count: *blocks, valueSize: blockSize}
		client := connectTxn()
		for position := range volume.count {
			txn := OK(client.Begin())
			Must(txn.Set(volume.pairAt(position)))
			Must(txn.Commit(ctx))
		}
		volume.scan(client.GetSnapshot(now(client)), pageSize, 0)
	})
}

// oldSnapshot reads as `juicefs dump` does: one snapshot for as long as it takes, without a barrier.
func oldSnapshot() {
	const lives, pageCount, keysPerPage = 3, 100, 100
	client := connectTxn()
	var version uint64
	isRead := timed(fmt.Sprintf("a snapshot read for %d times gc-life-ms", lives), func() {
		old := series{prefix: "inode/", count: pageCount * keysPerPage, valueSize: inodeSize}
		fill(client, old.count, old.pairAt)
		version = now(client)
		current := old
		current.version++
		fill(client, current.count, current.pairAt)
		old.scan(client.GetSnapshot(version), keysPerPage, lives**gcLife/pageCount)
	})
	if !isRead {
		return
	}
	// Otherwise the read would also succeed on a cluster that collects nothing.
	timed("then the safe point passes it", func() {
		connection := client.GetPDClient().GetServiceDiscovery().GetServingEndpointClientConn()
		scheduler := pdpb.NewPDClient(connection)
		request := pdpb.GetGCSafePointRequest{
			Header: &pdpb.RequestHeader{ClusterId: client.GetClusterID()},
		}
		for OK(scheduler.GetGCSafePoint(ctx, &request)).SafePoint <= version {
			time.Sleep(time.Second)
		}
	})
}
