// Writer for the tests of maintenance. It prints a line for each call: its end and its duration in
// milliseconds, and its error if it has failed.
//
// Usage: writer raw|txn|etcd ADDRESS,…
package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/pingcap/log"
	"github.com/tikv/client-go/v2/config"
	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/client-go/v2/txnkv"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	. "kiva/compat/checks"
)

const (
	workers     = 4
	pause       = 40 * time.Millisecond
	callTimeout = time.Minute
)

type write func(ctx context.Context, key string) error

func connect(kind string, addresses []string) write {
	switch kind {
	case "raw":
		client := OK(rawkv.NewClient(context.Background(), addresses, config.Security{}))
		return func(ctx context.Context, key string) error {
			return client.Put(ctx, []byte(key), []byte("value"))
		}
	case "txn":
		client := OK(txnkv.NewClient(addresses))
		return func(ctx context.Context, key string) error {
			txn, err := client.Begin()
			if err != nil {
				return err
			}
			Must(txn.Set([]byte(key), []byte("value")))
			Must(txn.Set([]byte("z"+key), []byte("value")))
			return txn.Commit(ctx)
		}
	default:
		client := OK(clientv3.New(clientv3.Config{Endpoints: addresses, Logger: zap.NewNop()}))
		return func(ctx context.Context, key string) error {
			_, err := client.Put(ctx, key, "value")
			return err
		}
	}
}

func main() {
	Timeout.Reset(20 * time.Minute)
	log.ReplaceGlobals(zap.NewNop(), &log.ZapProperties{Level: zap.NewAtomicLevel()})
	kind := os.Args[1]
	put := connect(kind, strings.Split(os.Args[2], ","))
	for worker := range workers {
		go func() {
			for {
				ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
				start := time.Now()
				failure := ""
				if err := put(ctx, fmt.Sprintf("%c/%s", 'a'+worker, kind)); err != nil {
					failure = fmt.Sprintf("%q", err)
				}
				cancel()
				fmt.Println(time.Now().UnixMilli(), time.Since(start).Milliseconds(), failure)
				// A call is nearly always in flight when a member stops.
				if kind != "etcd" {
					time.Sleep(pause)
				}
			}
		}()
	}
	select {}
}
