// go-ycsb's load and its workloads A to F, through its own drivers, with every read verified.
//
// `cargo xtask workloads` starts the servers. Each phase prints a JSON object with its `name` and
// its rate `per_second`, or with an `error`, which ends the program.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/magiconair/properties"
	_ "github.com/pingcap/go-ycsb/db/etcd"
	_ "github.com/pingcap/go-ycsb/db/tikv"
	"github.com/pingcap/go-ycsb/pkg/measurement"
	"github.com/pingcap/go-ycsb/pkg/prop"
	_ "github.com/pingcap/go-ycsb/pkg/workload"
	"github.com/pingcap/go-ycsb/pkg/ycsb"
	tikvlog "github.com/pingcap/log"
	tikverr "github.com/tikv/client-go/v2/error"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"
)

const (
	threads = 32
	// Time after which the calls of a phase fail.
	patience = 5 * time.Minute
)

var (
	driver    = flag.String("driver", "raw", "raw, txn or etcd")
	addresses = flag.String("addresses", "", "schedulers, or endpoints of etcd's API")
	module    = flag.String("module", "", "directory of go-ycsb, which has the workload files")
	records   = flag.Int("records", 20_000, "records to load")
	duration  = flag.Duration("duration", 5*time.Second, "duration of a workload")
)

func main() {
	flag.Parse()
	if *addresses == "" || *module == "" {
		flag.Usage()
		os.Exit(2)
	}
	// go-ycsb prints remarks.
	output := json.NewEncoder(os.Stdout)
	os.Stdout = must(os.OpenFile(os.DevNull, os.O_WRONLY, 0))
	tikvlog.ReplaceGlobals(zap.NewNop(), &tikvlog.ZapProperties{Level: zap.NewAtomicLevel()})
	measurement.InitMeasure(properties.NewProperties())

	db := connect()
	for _, name := range []string{"load", "A", "B", "C", "D", "E", "F"} {
		rate, err := run(name, db)
		if err != nil {
			check(output.Encode(map[string]any{"name": name, "error": err.Error()}))
			os.Exit(1)
		}
		check(output.Encode(map[string]any{"name": name, "per_second": rate}))
	}
}

func connect() *verifiedDB {
	settings := properties.LoadMap(map[string]string{
		"tikv.pd":        *addresses,
		"tikv.type":      *driver,
		"etcd.endpoints": *addresses,
	})
	if *driver == "etcd" {
		db := must(ycsb.GetDBCreator("etcd").Create(settings))
		return newVerifiedDB(db, connectEtcd(strings.Split(*addresses, ",")))
	}
	return newVerifiedDB(must(ycsb.GetDBCreator("tikv").Create(settings)), nil)
}

// run plays a phase, and returns its successful operations per second.
func run(name string, db *verifiedDB) (float64, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	start := time.Now()
	var operation func(context.Context, ycsb.DB) error
	var workload ycsb.Workload
	var isDue func() bool
	if name == "load" {
		var begun atomic.Int64
		workload = open("a", *records)
		operation = workload.DoInsert
		isDue = func() bool { return begun.Add(1) <= int64(*records) }
	} else {
		workload = open(strings.ToLower(name), db.beginPhase())
		operation = workload.DoTransaction
		isDue = func() bool { return time.Since(start) < *duration }
	}

	var done atomic.Int64
	group, groupCtx := errgroup.WithContext(ctx)
	for thread := range threads {
		group.Go(func() error {
			ctx := workload.InitThread(groupCtx, thread, threads)
			for isDue() && ctx.Err() == nil {
				err := operation(ctx, db)
				if err == nil {
					done.Add(1)
				} else if !tikverr.IsErrWriteConflict(err) {
					// The driver does not retry a conflict, which is no fault of the server.
					return err
				}
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		return 0, err
	}
	rate := float64(done.Load()) / time.Since(start).Seconds()
	return rate, db.verifyAll(ctx)
}

// open returns one of go-ycsb's workloads for a table with so many records.
func open(letter string, records int) ycsb.Workload {
	file := filepath.Join(*module, "workloads", "workload"+letter)
	settings := must(properties.LoadFile(file, properties.UTF8))
	settings.MustSet(prop.RecordCount, fmt.Sprint(records))
	// Otherwise a result would be undefined: the raw driver loses concurrent updates of different
	// fields, and the one for etcd replaces the record with the field.
	settings.MustSet(prop.WriteAllFields, "true")
	return must(ycsb.GetWorkloadCreator("core").Create(settings))
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
