// Front end of the official Go clients of TiKV and etcd, for checked histories.
//
// `history [-etcd] SCHEDULERS` prints `ready ADDRESS`. Each connection to that address carries one
// plan and its reply, in JSON. tests/history/model.rs explains the fields. With `KIVA_CA_PATH`,
// `KIVA_CERT_PATH` and `KIVA_KEY_PATH` it uses TLS.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"net"
	"os"
	"strings"
	"time"

	"github.com/pingcap/log"
	"github.com/tikv/client-go/v2/config"
	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/txnkv"
	"github.com/tikv/client-go/v2/txnkv/transaction"
	"go.uber.org/zap"

	. "kiva/compat/checks"
)

// Longest wait for a pessimistic lock.
const lockWaitMs = 1000

var ctx = context.Background()

var security = config.NewSecurity(
	os.Getenv("KIVA_CA_PATH"), os.Getenv("KIVA_CERT_PATH"), os.Getenv("KIVA_KEY_PATH"), nil)

// executor runs a plan, adds its reads to the snapshot, and returns the outcome.
type executor func(p plan, snapshot map[string]string) (string, error)

type plan struct {
	ID                              uint64
	Pessimistic, AsyncCommit, OnePC bool
	Reads, Writes                   []string
	Checked                         string
}

type reply struct {
	Snapshot       map[string]string
	Outcome, Error string
}

func main() {
	// The test ends this process.
	Timeout.Stop()
	usesEtcd := flag.Bool("etcd", false, "use etcd's client and keys")
	flag.Parse()
	connect := connectTiKV
	if *usesEtcd {
		connect = connectEtcd
	}
	execute := connect(strings.Split(flag.Arg(0), ","))
	listener := OK(net.Listen("tcp", "127.0.0.1:0"))
	fmt.Println("ready", listener.Addr())
	for {
		go serve(execute, OK(listener.Accept()))
	}
}

func connectTiKV(schedulers []string) executor {
	log.ReplaceGlobals(zap.NewNop(), &log.ZapProperties{})
	config.UpdateGlobal(func(conf *config.Config) { conf.Security = security })
	// By default, an abandoned pessimistic lock blocks its key for 20 seconds.
	transaction.ManagedLockTTL = 3000
	client := OK(txnkv.NewClient(schedulers))
	return func(p plan, snapshot map[string]string) (string, error) {
		return p.execute(client, snapshot)
	}
}

func serve(execute executor, connection net.Conn) {
	defer connection.Close()
	var p plan
	Must(json.NewDecoder(connection).Decode(&p))
	snapshot := map[string]string{}
	outcome, err := execute(p, snapshot)
	Must(json.NewEncoder(connection).Encode(reply{snapshot, outcome, fmt.Sprint(err)}))
}

func (p plan) execute(client *txnkv.Client, snapshot map[string]string) (string, error) {
	txn, err := client.Begin()
	if err != nil {
		return "refused", err
	}
	// Does nothing after a commit, also after a failed one.
	defer txn.Rollback()
	txn.SetPessimistic(p.Pessimistic)
	txn.SetEnableAsyncCommit(p.AsyncCommit)
	txn.SetEnable1PC(p.OnePC)
	if err := p.read(txn, snapshot); err != nil {
		return "refused", err
	}
	for _, key := range p.Writes {
		list, err := readForUpdate(client, txn, key)
		if err != nil {
			return "refused", err
		}
		list = fmt.Appendf(nil, "%s %d", list, p.ID)
		if key == p.Checked {
			Must(txn.GetMemBuffer().SetWithFlags([]byte(key), list, kv.SetPresumeKeyNotExists))
			Must(txn.Delete([]byte(key)))
		} else {
			Must(txn.Set([]byte(key), list))
		}
	}
	switch err := txn.Commit(ctx); {
	case err == nil:
		return "committed", nil
	case tikverr.IsErrWriteConflict(err):
		return "refused", err
	default:
		return "unknown", err
	}
}

func (p plan) read(txn *transaction.KVTxn, snapshot map[string]string) error {
	var keys [][]byte
	for _, key := range p.Reads {
		keys = append(keys, []byte(key))
	}
	found, err := txn.BatchGet(ctx, keys)
	if err != nil {
		return err
	}
	for _, key := range p.Reads {
		snapshot[key] = string(found[key].Value)
	}
	return nil
}

// readForUpdate returns a key's value. A pessimistic transaction locks it, and gets the newest one.
func readForUpdate(client *txnkv.Client, txn *transaction.KVTxn, key string) ([]byte, error) {
	if !txn.IsPessimistic() {
		entry, err := txn.Get(ctx, []byte(key))
		if tikverr.IsErrNotFound(err) {
			return nil, nil
		}
		return entry.Value, err
	}
	forUpdate, err := client.GetTimestamp(ctx)
	if err != nil {
		return nil, err
	}
	lock := kv.NewLockCtx(forUpdate, lockWaitMs, time.Now())
	lock.InitReturnValues(1)
	if err := txn.LockKeys(ctx, lock, []byte(key)); err != nil {
		return nil, err
	}
	return lock.Values[key].Value, nil
}
