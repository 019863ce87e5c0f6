// Load generator for `cargo xtask figures`, with the flags and the reports of `kiva bench --json`.
// Any error or wrong answer ends it.

package main

import (
	"encoding/json"
	"flag"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	. "kiva/compat/checks"
)

// benchPlan has the flags that shape a workload.
type benchPlan struct {
	clients, keys, valueSize, deleted int
}

// operation is the step that each client repeats, given its number.
type operation func(client int)

func bench(arguments []string) {
	var plan benchPlan
	flags := flag.NewFlagSet("bench", flag.ExitOnError)
	flags.StringVar(address, "schedulers", "", "address of a scheduler")
	flags.IntVar(&plan.clients, "clients", 64, "concurrent operations")
	flags.IntVar(&plan.keys, "keys", 10_000, "number of keys")
	flags.IntVar(&plan.valueSize, "value-size", 256, "bytes of a value")
	flags.IntVar(&plan.deleted, "deleted", 0, "rows before the first one that a scan returns")
	name := flags.String("workload", "raw-put", "workload to run")
	seconds := flags.Int("seconds", 10, "measured time")
	warmup := flags.Int("warmup", 0, "seconds before that")
	flags.Bool("json", true, "no effect")
	Must(flags.Parse(arguments))
	prepare := benchWorkloads[*name]
	Expect(prepare != nil, "there is no workload %q", *name)
	step := prepare(plan)
	repeat(step, plan.clients, *warmup, func(int64) {})
	out := json.NewEncoder(os.Stdout)
	latencies := repeat(step, plan.clients, *seconds, func(count int64) {
		Must(out.Encode(map[string]int64{"per_second": count}))
	})
	Expect(len(latencies) > 0, "no operation has ended")
	slices.Sort(latencies)
	Must(out.Encode(map[string]int64{
		"operations": int64(len(latencies)),
		"errors":     0,
		"p50_us":     latencies[len(latencies)/2].Microseconds(),
		"p99_us":     latencies[len(latencies)*99/100].Microseconds(),
	}))
}

// repeat runs the clients, reports the operations of each second, and returns all latencies.
func repeat(step operation, clients, seconds int, report func(count int64)) []time.Duration {
	var count atomic.Int64
	var running sync.WaitGroup
	latencies := make([][]time.Duration, clients)
	began := time.Now()
	after := func(seconds int) time.Time { return began.Add(time.Duration(seconds) * time.Second) }
	for client := range clients {
		running.Add(1)
		go func() {
			defer running.Done()
			for start := time.Now(); start.Before(after(seconds)); start = time.Now() {
				step(client)
				latencies[client] = append(latencies[client], time.Since(start))
				count.Add(1)
			}
		}()
	}
	for second := range seconds {
		time.Sleep(time.Until(after(second + 1)))
		report(count.Swap(0))
	}
	running.Wait()
	return slices.Concat(latencies...)
}
