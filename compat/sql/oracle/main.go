//go:build ignore

// Oracle runs SQL on TiDB's built-in store, and records the plans that TiDB pushes down, the pairs
// that they read, and the store's answers. The tests of kiva-coprocessor replay such a recording.
//
//	oracle [-verbose] [-cover N] RECORDING < STATEMENTS
//
// Each line is a statement. For one with the comment /* project */, the values of the sort keys are
// recorded instead of the top-n.
//
// The program builds inside a checkout of TiDB: see docs/testing.md.
package main

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"runtime/debug"
	"slices"
	"strings"

	"github.com/pingcap/tidb/pkg/session"
	"github.com/pingcap/tidb/pkg/session/sessionapi"
	"github.com/pingcap/tidb/pkg/store/mockstore"
	"github.com/pingcap/tidb/pkg/util/logutil"
	"github.com/pingcap/tidb/pkg/util/sqlexec"
	"github.com/tikv/client-go/v2/tikv"
)

func main() {
	verbose := flag.Bool("verbose", false, "print the rows, errors and warnings of each statement")
	cover := flag.Int("cover", 0, "keep only plans with a feature that fewer than `N` kept plans have")
	flag.Parse()
	if flag.NArg() != 1 {
		log.Fatal("usage: oracle [-verbose] [-cover N] RECORDING < STATEMENTS")
	}
	// Trades memory for time: nearly all that a statement allocates is garbage at its end.
	debug.SetGCPercent(400)
	quiet := logutil.NewLogConfig("fatal", "text", "", "", logutil.EmptyFileLogConfig, false)
	check(logutil.InitLogger(quiet))
	file := must(os.Create(flag.Arg(0)))
	recorder := newRecorder(file, *cover)
	recorder.store = must(mockstore.NewMockStore(mockstore.WithClientHijacker(
		func(client tikv.Client) tikv.Client {
			recorder.Client = client
			return recorder
		})))
	session.DisableStats4Test()
	domain := must(session.BootstrapSession(recorder.store))
	connection := must(session.CreateSession(recorder.store))
	for _, sql := range []string{"use test", "set tidb_store_batch_size = 0"} {
		check(run(connection, sql, false))
	}

	statements, failed := 0, 0
	lines := bufio.NewScanner(os.Stdin)
	lines.Buffer(nil, 1<<26)
	for ; lines.Scan(); statements++ {
		recorder.begin(lines.Text())
		if err := run(connection, lines.Text(), *verbose); err != nil {
			failed++
			if *verbose || !isQuery(lines.Text()) {
				fmt.Printf("%.200s\n    error: %v\n", lines.Text(), err)
			}
		}
	}
	check(lines.Err())
	recorder.begin("")
	check(file.Close())
	fmt.Printf("%d statements, %d failed; %d plans recorded\n", statements, failed, recorder.plans)
	domain.Close()
	check(recorder.store.Close())
}

// isQuery returns true for the statements whose plans are recorded.
func isQuery(sql string) bool {
	verb, _, _ := strings.Cut(strings.ToLower(sql), " ")
	return slices.Contains([]string{"select", "update", "delete", "replace"}, verb)
}

func run(connection sessionapi.Session, sql string, verbose bool) (err error) {
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("panic: %v", cause)
		}
	}()
	results, err := connection.Execute(context.Background(), sql)
	if err != nil {
		return err
	}
	if verbose {
		fmt.Printf("%.200s\n", sql)
	}
	for _, result := range results {
		fields := result.Fields()
		rows, err := sqlexec.DrainRecordSetAndClose(context.Background(), result, 1024)
		if err != nil {
			return err
		}
		for row := 0; verbose && row < len(rows); row++ {
			for column, field := range fields {
				value := rows[row].GetDatum(column, &field.Column.FieldType)
				fmt.Printf("\t%v", value.GetValue())
			}
			fmt.Println()
		}
	}
	for _, warning := range connection.GetSessionVars().StmtCtx.GetWarnings() {
		if verbose {
			fmt.Println("    warning:", warning.Err)
		}
	}
	return nil
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
