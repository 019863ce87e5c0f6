// Workloads of other people's programs, played by the official Go clients of TiKV and etcd.
//
// `cargo xtask workloads` starts the servers, and reads the line that each check prints. The
// argument names the workload; `-address` is a scheduler, or an endpoint of etcd's API.
// `bench` runs the load generator instead.
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"time"

	"github.com/pingcap/log"
	"go.uber.org/zap"

	. "kiva/compat/checks"
)

// Time after which all calls fail, so that a server that hangs fails the check that met it.
const patience = 10 * time.Minute

var (
	ctx context.Context

	address   = flag.String("address", "", "scheduler, or endpoint of etcd's API")
	rows      = flag.Int("rows", 2_000_000, "rows of the table, for plans")
	files     = flag.Int("files", 200_000, "small keys, for pages")
	blocks    = flag.Int("blocks", 64, "values of 4 MiB, for raw-blocks and txn-blocks")
	gcLife    = flag.Duration("gc-life", 10*time.Minute, "setting of the cluster, for old-snapshot")
	multiplex = flag.Bool("multiplex", false, "put a proxy with one connection before the endpoint")
)

var workloads = map[string]func(){
	"plans":        plans,
	"pages":        pages,
	"raw-blocks":   rawBlocks,
	"txn-blocks":   txnBlocks,
	"old-snapshot": oldSnapshot,
	"burst":        burst,
	"frozen":       frozen,
	"slow-link":    slowLink,
}

func main() {
	flag.Parse()
	log.ReplaceGlobals(zap.NewNop(), &log.ZapProperties{Level: zap.NewAtomicLevel()})
	Timeout.Reset(patience + time.Minute)
	var cancel context.CancelFunc
	ctx, cancel = context.WithTimeout(context.Background(), patience)
	defer cancel()
	if flag.Arg(0) == "bench" {
		bench(flag.Args()[1:])
		return
	}
	workload := workloads[flag.Arg(0)]
	if workload == nil || *address == "" {
		flag.Usage()
		os.Exit(2)
	}
	if *multiplex {
		*address = startMultiplexer(*address)
	}
	workload()
	Verdict("workloads")
}

// timed runs a check, and prints its duration as its figure.
func timed(name string, check func()) bool {
	return Measure(name, func() string {
		start := time.Now()
		check()
		return fmt.Sprintf("%.1f s", time.Since(start).Seconds())
	})
}

// noise returns bytes that depend on the seed, and cannot be compressed.
func noise(seed, size int) []byte {
	var key [32]byte
	copy(key[:], fmt.Sprint(seed))
	value := make([]byte, size)
	OK(io.ReadFull(rand.NewChaCha8(key), value))
	return value
}
