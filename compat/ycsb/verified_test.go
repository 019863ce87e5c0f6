package main

import (
	"bytes"
	"errors"
	"testing"
)

func TestWrongResultsAreFound(t *testing.T) {
	db := newVerifiedDB(nil, nil)
	write := func(key string, outcome error) record {
		fields := record{stampedField: bytes.Repeat([]byte(key), 8)}
		db.history.finish(db.history.begin(key, fields), outcome)
		return fields
	}
	old := write("a", nil)
	beforeOverwrite := db.history.now()
	a, b, c := write("a", nil), write("b", nil), write("c", nil)
	failed := write("a", errors.New("conflict"))
	damaged := record{stampedField: a[stampedField][:7]}
	db.beginPhase()
	now := db.history.now()

	for name, scan := range map[string]struct {
		records      []record
		limit, start int
		isRight      bool
	}{
		"all":                    {[]record{a, b, c}, 5, now, true},
		"limited":                {[]record{a, b}, 2, now, true},
		"overwritten meanwhile":  {[]record{old}, 1, beforeOverwrite, true},
		"overwritten beforehand": {[]record{old}, 1, now, false},
		"failed":                 {[]record{failed}, 1, now, false},
		"damaged":                {[]record{damaged}, 1, now, false},
		"missing":                {[]record{nil}, 1, now, false},
		"skipped":                {[]record{a, c}, 2, now, false},
		"repeated":               {[]record{a, a}, 2, now, false},
		"short":                  {[]record{a, b}, 5, now, false},
		"long":                   {[]record{a, b}, 1, now, false},
	} {
		if err := db.verifyScan(scan.records, "a", scan.limit, scan.start); (err == nil) != scan.isRight {
			t.Errorf("%s: %v", name, err)
		}
	}
}
