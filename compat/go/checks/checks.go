// Package checks runs named checks in sequence and counts the successful ones.
package checks

import (
	"fmt"
	"os"
	"time"
)

// Timeout aborts the run. Most runs take seconds; a longer one resets it.
var Timeout = time.AfterFunc(2*time.Minute, func() {
	fmt.Printf("timed out after %d passed, %d failed\n", passed, failed)
	os.Exit(1)
})

var passed, failed int

// failure ends a check.
type failure struct{ error }

// Check runs a check and prints its result.
func Check(name string, check func()) {
	Measure(name, func() string {
		check()
		return ""
	})
}

// Measure runs a check that returns a figure, prints its result, and returns whether it passed.
func Measure(name string, check func() string) bool {
	defer func() {
		switch problem := recover().(type) {
		case nil:
		case failure:
			failed++
			fmt.Println("  FAILED", name+":", problem)
		default:
			panic(problem)
		}
	}()
	if figure := check(); figure != "" {
		name += ": " + figure
	}
	passed++
	fmt.Println("  ok    ", name)
	return true
}

// Expect fails the check with this message unless the condition holds.
func Expect(condition bool, format string, arguments ...any) {
	if !condition {
		panic(failure{fmt.Errorf(format, arguments...)})
	}
}

// Must fails the check if err is not nil.
func Must(err error) {
	if err != nil {
		panic(failure{err})
	}
}

// OK returns the value, or fails the check with the error.
func OK[T any](value T, err error) T {
	Must(err)
	return value
}

// Equal fails the check if the two values print differently.
func Equal(found, expected any) {
	if left, right := fmt.Sprintf("%q", found), fmt.Sprintf("%q", expected); left != right {
		panic(failure{fmt.Errorf("found %.200s, expected %.200s", left, right)})
	}
}

// Verdict prints the totals and exits.
func Verdict(name string) {
	fmt.Printf("%s: %d passed, %d failed\n", name, passed, failed)
	if failed > 0 {
		os.Exit(1)
	}
	os.Exit(0)
}
