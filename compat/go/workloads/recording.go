// Plans that compat/sql/oracle has recorded, and the rows in the responses to them.

package main

import (
	"compress/gzip"
	"encoding/binary"
	"io"
	"os"
	"path/filepath"

	"google.golang.org/protobuf/encoding/protowire"

	. "kiva/compat/checks"
)

// Folder of the recordings, from the root of the repository.
const recordings = "crates/coprocessor/tests/plans"

// recordedPlan returns the plan with which TiDB scanned the table for this statement.
func recordedPlan(sql string) []byte {
	// Fields of a record, of its plan, and of an executor.
	const sqlField, planField, executorsField, typeField = 2, 3, 2, 1
	const tableScan = 0
	for _, name := range []string{"recording.gz", "corner_cases.gz"} {
		file := OK(os.Open(filepath.Join(recordings, name)))
		rest := OK(io.ReadAll(OK(gzip.NewReader(file))))
		Must(file.Close())
		for len(rest) > 0 {
			encoded, size := protowire.ConsumeBytes(rest)
			Must(protowire.ParseError(size))
			rest = rest[size:]
			record := decode(encoded)
			plan := record.first(planField)
			source := decode(decode(plan).first(executorsField))
			if string(record.first(sqlField)) == sql && source.integers[typeField] == tableScan {
				return plan
			}
		}
	}
	Expect(false, "no table scan is recorded for %q", sql)
	return nil
}

// chunk is the unread part of a chunk: its columns, one after the other.
type chunk []byte

func chunksOf(responses [][]byte) (chunks []chunk) {
	// Fields of a SelectResponse, and of a chunk.
	const errorField, chunksField, encodingField, dataField = 1, 3, 9, 3
	const byColumns = 1
	for _, data := range responses {
		response := decode(data)
		Expect(response.parts[errorField] == nil, "%q", response.parts[errorField])
		for _, encoded := range response.parts[chunksField] {
			Expect(response.integers[encodingField] == byColumns, "rows instead of columns")
			chunks = append(chunks, decode(encoded).first(dataField))
		}
	}
	return chunks
}

func (c *chunk) take(size int) []byte {
	Expect(size <= len(*c), "a chunk lacks %d bytes", size-len(*c))
	taken := (*c)[:size]
	*c = (*c)[size:]
	return taken
}

// length reads the head of a column, which must have no NULL.
func (c *chunk) length() int {
	length := binary.LittleEndian.Uint32(c.take(4))
	nulls := binary.LittleEndian.Uint32(c.take(4))
	Expect(nulls == 0, "%d values are NULL", nulls)
	return int(length)
}

func (c *chunk) words(count int) []int64 {
	words := make([]int64, count)
	OK(binary.Decode(c.take(8*count), binary.LittleEndian, words))
	return words
}

// integers reads a column of integers.
func (c *chunk) integers() []int64 {
	return c.words(c.length())
}

// texts reads a column of strings.
func (c *chunk) texts() (texts []string) {
	offsets := c.words(c.length() + 1)
	for at := range len(offsets) - 1 {
		texts = append(texts, string(c.take(int(offsets[at+1]-offsets[at]))))
	}
	return texts
}
