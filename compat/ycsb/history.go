// All writes so far, by which a read is judged.

package main

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"maps"
	"math"
	"slices"
	"sync"
)

// The first bytes of this field hold the number of the write.
const stampedField = "field0"

const (
	unfinished = math.MaxInt
	aborted    = -1
)

type record = map[string][]byte

type write struct {
	key      string
	checksum uint32
	// Times of the history's clock. The end may be `unfinished` or `aborted`.
	start, end int
}

type history struct {
	mutex  sync.Mutex
	clock  int
	writes []write
	// Numbers of each key's writes.
	byKey map[string][]int
}

func checksumOf(fields record) (sum uint32) {
	for name, value := range fields {
		sum += crc32.Update(crc32.ChecksumIEEE([]byte(name)), crc32.IEEETable, value)
	}
	return sum
}

// now returns a time that lies after all earlier ones.
func (h *history) now() int {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	h.clock++
	return h.clock
}

// begin stamps a record that is about to be written, and returns the number of the write.
func (h *history) begin(key string, fields record) int {
	start := h.now()
	h.mutex.Lock()
	defer h.mutex.Unlock()
	number := len(h.writes)
	binary.BigEndian.PutUint32(fields[stampedField], uint32(number))
	h.writes = append(h.writes, write{key, checksumOf(fields), start, unfinished})
	h.byKey[key] = append(h.byKey[key], number)
	return number
}

// finish records the outcome of a write. After an error other than a conflict, the run ends.
func (h *history) finish(number int, err error) {
	end := h.now()
	if err != nil {
		end = aborted
	}
	h.mutex.Lock()
	defer h.mutex.Unlock()
	h.writes[number].end = end
}

// keys returns the keys in order. Between two phases, they all exist.
func (h *history) keys() []string {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	return slices.Sorted(maps.Keys(h.byKey))
}

// keysAtMost returns the number of keys, with those whose insert is under way.
func (h *history) keysAtMost() int {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	return len(h.byKey)
}

// identify returns the key of a record. It fails unless the record was written like that, and no
// later write had been acknowledged when the read began.
func (h *history) identify(fields record, readStart int) (string, error) {
	if len(fields[stampedField]) < 4 {
		return "", fmt.Errorf("a record is missing")
	}
	number := int(binary.BigEndian.Uint32(fields[stampedField]))
	checksum := checksumOf(fields)
	h.mutex.Lock()
	defer h.mutex.Unlock()
	if number >= len(h.writes) || h.writes[number].checksum != checksum {
		return "", fmt.Errorf("a record was never written")
	}
	found := h.writes[number]
	if found.end == aborted {
		return "", fmt.Errorf("%s has the record of a failed write", found.key)
	}
	for _, number := range h.byKey[found.key] {
		other := h.writes[number]
		if other.end != aborted && found.end < other.start && other.end < readStart {
			return "", fmt.Errorf("%s has an overwritten record", found.key)
		}
	}
	return found.key, nil
}
