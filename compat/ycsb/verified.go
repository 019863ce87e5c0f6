// A driver whose results are compared with the history of the writes.

package main

import (
	"context"
	"fmt"
	"slices"

	"github.com/pingcap/go-ycsb/pkg/prop"
	"github.com/pingcap/go-ycsb/pkg/ycsb"
)

// Records per scan of the whole table.
const pageSize = 1000

type verifiedDB struct {
	ycsb.DB
	history history
	// Keys at the start of the phase, in order.
	keys []string
	// Only with the driver for etcd.
	etcd *etcdScanner
}

func newVerifiedDB(db ycsb.DB, etcd *etcdScanner) *verifiedDB {
	return &verifiedDB{DB: db, history: history{byKey: map[string][]int{}}, etcd: etcd}
}

// beginPhase returns the number of records.
func (db *verifiedDB) beginPhase() int {
	db.keys = db.history.keys()
	return len(db.keys)
}

func (db *verifiedDB) Insert(ctx context.Context, table, key string, fields record) error {
	number := db.history.begin(key, fields)
	err := db.DB.Insert(ctx, table, key, fields)
	db.history.finish(number, err)
	return err
}

func (db *verifiedDB) Update(ctx context.Context, table, key string, fields record) error {
	number := db.history.begin(key, fields)
	err := db.DB.Update(ctx, table, key, fields)
	db.history.finish(number, err)
	return err
}

func (db *verifiedDB) Read(ctx context.Context, table, key string, names []string) (record, error) {
	start := db.history.now()
	fields, err := db.DB.Read(ctx, table, key, names)
	if err != nil {
		return nil, err
	}
	found, err := db.history.identify(fields, start)
	if err == nil && found != key {
		err = fmt.Errorf("%s has the record of %s", key, found)
	}
	return fields, err
}

func (db *verifiedDB) Scan(
	ctx context.Context, table, first string, limit int, names []string,
) ([]record, error) {
	start := db.history.now()
	var records []record
	var err error
	if db.etcd != nil {
		records, err = db.scanEtcd(ctx, table, first, limit)
	} else {
		records, err = db.DB.Scan(ctx, table, first, limit, names)
	}
	if err != nil {
		return nil, err
	}
	return records, db.verifyScan(records, first, limit, start)
}

// keysFrom returns the keys of the phase's start from `first` on.
func (db *verifiedDB) keysFrom(first string) []string {
	position, _ := slices.BinarySearch(db.keys, first)
	return db.keys[position:]
}

// scanEtcd scans, and verifies the number of remaining keys that etcd's API adds.
func (db *verifiedDB) scanEtcd(ctx context.Context, table, first string, limit int) ([]record, error) {
	records, count, err := db.etcd.scan(ctx, table, first, limit)
	least := len(db.keysFrom(first))
	greatest := least + db.history.keysAtMost() - len(db.keys)
	if err == nil && (count < least || count > greatest) {
		err = fmt.Errorf("%d keys are counted from %s, not %d to %d", count, first, least, greatest)
	}
	return records, err
}

// verifyScan fails unless the records are current and ascending, and skip no key of the phase's
// start. Keys that were inserted since may be among them.
func (db *verifiedDB) verifyScan(records []record, first string, limit, start int) error {
	due := db.keysFrom(first)
	least := first
	for _, fields := range records {
		key, err := db.history.identify(fields, start)
		switch {
		case err != nil:
			return err
		case key < least:
			return fmt.Errorf("the scan from %s has %s out of order", first, key)
		case len(due) > 0 && key > due[0]:
			return fmt.Errorf("the scan from %s skips %s", first, due[0])
		case len(due) > 0 && key == due[0]:
			due = due[1:]
		}
		least = key + "\x00"
	}
	if len(records) > limit || len(records) < limit && len(due) > 0 {
		return fmt.Errorf("the scan from %s has %d records for a limit of %d", first, len(records), limit)
	}
	return nil
}

// verifyAll scans the whole table, so that a lost write is found even if no thread has read it.
func (db *verifiedDB) verifyAll(ctx context.Context) error {
	count := db.beginPhase()
	for position := 0; position < count; position += pageSize {
		if _, err := db.Scan(ctx, prop.TableNameDefault, db.keys[position], pageSize, nil); err != nil {
			return err
		}
	}
	return nil
}
