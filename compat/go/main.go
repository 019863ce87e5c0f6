// Tests of the official Go client: raw keys and transactions in one cluster.
//
// `PD_ADDRS` names a scheduler. With `--gzip` the client compresses its requests; with
// `KIVA_CA_PATH`, `KIVA_CERT_PATH` and `KIVA_KEY_PATH` it uses TLS. The last line has the
// totals: `go: N passed, N failed`.
package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pingcap/log"
	"github.com/tikv/client-go/v2/config"
	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/client-go/v2/txnkv"
	"github.com/tikv/client-go/v2/txnkv/transaction"
	"go.uber.org/zap"

	. "kiva/compat/checks"
)

var ctx = context.Background()

var security = config.NewSecurity(
	os.Getenv("KIVA_CA_PATH"), os.Getenv("KIVA_CERT_PATH"), os.Getenv("KIVA_KEY_PATH"), nil)

func keys(names string) (keys [][]byte) {
	for name := range strings.FieldsSeq(names) {
		keys = append(keys, []byte(name))
	}
	return keys
}

func raw(address string) {
	client := OK(rawkv.NewClient(ctx, []string{address}, security))
	defer client.Close()
	key := []byte("raw/key")

	Check("raw: put, get, delete", func() {
		Must(client.Put(ctx, key, []byte("value")))
		Equal(OK(client.Get(ctx, key)), []byte("value"))
		Must(client.Delete(ctx, key))
		Equal(OK(client.Get(ctx, key)), []byte(nil))
	})
	Check("raw: batches and scans", func() {
		some := keys("raw/a raw/b raw/c raw/d")
		Must(client.BatchPut(ctx, some, keys("1 2 3 4")))
		Equal(OK(client.BatchGet(ctx, keys("raw/d raw/none raw/a"))), [][]byte{[]byte("4"), nil, []byte("1")})
		found, values, err := client.Scan(ctx, []byte("raw/a"), []byte("raw/d"), 10)
		Must(err)
		Equal(found, keys("raw/a raw/b raw/c"))
		Equal(values, keys("1 2 3"))
		found, _, err = client.ReverseScan(ctx, []byte("raw/d"), []byte("raw/a"), 2)
		Must(err)
		Equal(found, keys("raw/c raw/b"))
		Must(client.BatchDelete(ctx, keys("raw/a")))
		Must(client.DeleteRange(ctx, []byte("raw/b"), []byte("raw/d")))
		found, _, err = client.Scan(ctx, []byte("raw/"), []byte("raw0"), 10)
		Must(err)
		Equal(found, keys("raw/d"))
	})
	Check("raw: a refused read is an error, and not missing data", func() {
		long := bytes.Repeat([]byte("r"), 8_300)
		_, batchErr := client.BatchGet(ctx, [][]byte{[]byte("raw/d"), long})
		_, _, scanErr := client.Scan(ctx, long, nil, 10)
		for _, err := range []error{batchErr, scanErr} {
			Expect(err != nil && strings.Contains(err.Error(), "8192"), "the error is %v", err)
		}
	})
	Check("raw: compare and swap", func() {
		client := OK(rawkv.NewClient(ctx, []string{address}, security))
		defer client.Close()
		client.SetAtomicForCAS(true)
		Must(client.Delete(ctx, key))
		_, swapped, err := client.CompareAndSwap(ctx, key, nil, []byte("1"))
		Must(err)
		Equal(swapped, true)
		before, swapped, err := client.CompareAndSwap(ctx, key, []byte("2"), []byte("3"))
		Must(err)
		Equal(swapped, false)
		Equal(before, []byte("1"))
		Equal(OK(client.Get(ctx, key)), []byte("1"))
	})
	// The client batches up to 128 commands in one message, regardless of their size.
	Check("raw: many large values at once", func() {
		var all sync.WaitGroup
		errors := make(chan error, 128)
		value := func(at int) []byte { return bytes.Repeat([]byte{byte(at)}, 300_000) }
		for at := range cap(errors) {
			all.Go(func() { errors <- client.Put(ctx, fmt.Appendf(nil, "raw/large/%d", at), value(at)) })
		}
		all.Wait()
		close(errors)
		for err := range errors {
			Must(err)
		}
		Equal(OK(client.Get(ctx, []byte("raw/large/127"))), value(127))
	})
}

// Writes `key=value` pairs in one transaction.
func write(client *txnkv.Client, pairs string, options ...func(*transaction.KVTxn)) {
	txn := OK(client.Begin())
	for _, option := range options {
		option(txn)
	}
	for pair := range strings.FieldsSeq(pairs) {
		key, value, _ := strings.Cut(pair, "=")
		Must(txn.Set([]byte(key), []byte(value)))
	}
	Must(txn.Commit(ctx))
}

func read(txn *transaction.KVTxn, key string) string {
	return string(valueOf(OK(txn.Get(ctx, []byte(key)))))
}

func transactions(address string) {
	client := OK(txnkv.NewClient([]string{address}))
	defer client.Close()

	Check("txn: committed writes are visible, and scanned in order", func() {
		write(client, "txn/b=2 txn/a=1 txn/c=3")
		txn := OK(client.Begin())
		Equal(read(txn, "txn/b"), "2")
		Equal(len(OK(txn.BatchGet(ctx, keys("txn/a txn/none txn/c")))), 2)
		Must(txn.Delete([]byte("txn/b")))
		var found []string
		iter := OK(txn.Iter([]byte("txn/"), []byte("txn0")))
		for ; iter.Valid(); Must(iter.Next()) {
			found = append(found, string(iter.Key())+"="+string(iter.Value()))
		}
		Equal(found, []string{"txn/a=1", "txn/c=3"})
		Must(txn.Rollback())
		Equal(read(OK(client.Begin()), "txn/b"), "2")
	})
	Check("txn: a snapshot never changes", func() {
		write(client, "txn/s=old")
		before := OK(client.Begin())
		write(client, "txn/s=new")
		Equal(read(before, "txn/s"), "old")
		_, err := before.Get(ctx, []byte("txn/nothing"))
		Equal(tikverr.IsErrNotFound(err), true)
	})
	Check("txn: 1PC and async commit", func() {
		write(client, "txn/one=1", func(txn *transaction.KVTxn) { txn.SetEnable1PC(true) })
		write(client, "txn/x=2 txn/y=2", func(txn *transaction.KVTxn) { txn.SetEnableAsyncCommit(true) })
		txn := OK(client.Begin())
		Equal(read(txn, "txn/one")+read(txn, "txn/x")+read(txn, "txn/y"), "122")
	})
	Check("txn: of two concurrent writers of a key, one fails", func() {
		first, second := OK(client.Begin()), OK(client.Begin())
		Must(first.Set([]byte("txn/k"), []byte("first")))
		Must(second.Set([]byte("txn/k"), []byte("second")))
		Must(first.Commit(ctx))
		Equal(tikverr.IsErrWriteConflict(second.Commit(ctx)), true)
		Equal(read(OK(client.Begin()), "txn/k"), "first")
	})
	Check("txn: a pessimistic lock blocks others until its transaction ends", func() {
		pessimistic := func() *transaction.KVTxn {
			txn := OK(client.Begin())
			txn.SetPessimistic(true)
			return txn
		}
		lock := func(txn *transaction.KVTxn, wait int64) error {
			forUpdate := OK(client.GetTimestamp(ctx))
			return txn.LockKeys(ctx, kv.NewLockCtx(forUpdate, wait, time.Now()), []byte("txn/lock"))
		}
		first, second := pessimistic(), pessimistic()
		Must(lock(first, kv.LockNoWait))
		Equal(lock(second, kv.LockNoWait), tikverr.ErrLockAcquireFailAndNoWaitSet)
		Must(first.Set([]byte("txn/lock"), []byte("first")))
		waits := make(chan error)
		go func() { waits <- lock(second, kv.LockAlwaysWait) }()
		Must(first.Commit(ctx))
		// After the wait the lock request fails because of the newer value, and succeeds when retried.
		err := <-waits
		for tikverr.IsErrWriteConflict(err) {
			err = lock(second, kv.LockNoWait)
		}
		Must(err)
		Must(second.Set([]byte("txn/lock"), []byte("second")))
		Must(second.Commit(ctx))
		Equal(read(OK(client.Begin()), "txn/lock"), "second")
		third := pessimistic()
		Must(lock(third, kv.LockNoWait))
		Must(third.Rollback())
		Must(lock(pessimistic(), kv.LockNoWait))
	})
}

// Raw and transactional keys are separate in one cluster.
func separation(address string) {
	Check("raw and transactional keys are separate", func() {
		raw := OK(rawkv.NewClient(ctx, []string{address}, security))
		defer raw.Close()
		txns := OK(txnkv.NewClient([]string{address}))
		defer txns.Close()
		Must(raw.Put(ctx, []byte("both/k"), []byte("raw")))
		write(txns, "both/k=txn both/t=txn")
		Equal(OK(raw.Get(ctx, []byte("both/k"))), "raw")
		found, _, err := raw.Scan(ctx, []byte("both/"), []byte("both0"), 10)
		Must(err)
		Equal(found, keys("both/k"))
		Must(raw.DeleteRange(ctx, []byte("both/"), []byte("both0")))
		txn := OK(txns.Begin())
		Equal(read(txn, "both/k")+read(txn, "both/t"), "txntxn")
	})
}

func main() {
	address, _, _ := strings.Cut(os.Getenv("PD_ADDRS"), ",")
	config.UpdateGlobal(func(conf *config.Config) { conf.Security = security })
	log.ReplaceGlobals(zap.NewNop(), &log.ZapProperties{})
	if slices.Contains(os.Args, "--gzip") {
		config.UpdateGlobal(func(conf *config.Config) { conf.TiKVClient.GrpcCompressionType = "gzip" })
	}
	Check("the client connects and closes", func() {
		raw(address)
		transactions(address)
	})
	separation(address)
	Verdict("go")
}
