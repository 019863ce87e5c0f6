// A table in TiDB's formats, and coprocessor requests that are sent as TiDB sends them.

package main

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/pingcap/kvproto/pkg/coprocessor"
	"github.com/tikv/client-go/v2/config/retry"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/tikv"
	"github.com/tikv/client-go/v2/tikvrpc"
	"github.com/tikv/client-go/v2/txnkv"
	"github.com/tikv/client-go/v2/txnkv/txnlock"
	"github.com/tikv/client-go/v2/util/codec"
	"golang.org/x/sync/errgroup"

	. "kiva/compat/checks"
)

// Columns that the recorded plans read, with the ids that they have in the recorded tables.
const (
	idColumn     = 1
	blankColumn  = 8
	tinyColumn   = 254
	yearColumn   = 257
	amountColumn = 332
)

const (
	tableID    = 124
	firstID    = -10
	rowsPerTxn = 4096
	writers    = 4

	// TiDB's page sizes, in rows, and its patience.
	pageSizeMin    = 128
	pageSizeMax    = 50_000
	requestTimeout = time.Minute
	backoffMs      = 20_000
)

// row is a row of the table. All its columns follow from its id.
type row struct {
	id     int64
	blank  string
	tiny   int8
	year   uint16
	amount string
}

func rowAt(position int) row {
	return row{
		id:     int64(firstID + position),
		blank:  fmt.Sprint(position % 10),
		tiny:   int8(position % 3),
		year:   uint16(2000 + position%25),
		amount: fmt.Sprint(position * 7919 % 1_000_003),
	}
}

func tablePrefix() []byte {
	return append(codec.EncodeInt([]byte("t"), tableID), "_r"...)
}

func (r row) key() []byte {
	return codec.EncodeInt(tablePrefix(), r.id)
}

// value encodes the row in format 2, with the directory for column ids above 255.
func (r row) value() []byte {
	const version, isLarge = 128, 1
	order := binary.LittleEndian
	columns := []uint32{idColumn, blankColumn, tinyColumn, yearColumn, amountColumn}
	values := [][]byte{
		order.AppendUint32(nil, uint32(r.id)),
		[]byte(r.blank),
		{byte(r.tiny)},
		order.AppendUint16(nil, r.year),
		[]byte(r.amount),
	}
	encoded := []byte{version, isLarge, byte(len(columns)), 0, 0, 0}
	for _, column := range columns {
		encoded = order.AppendUint32(encoded, column)
	}
	end := 0
	for _, value := range values {
		end += len(value)
		encoded = order.AppendUint32(encoded, uint32(end))
	}
	return append(encoded, bytes.Join(values, nil)...)
}

// fill commits the pairs from 0 to count, some thousands per transaction.
func fill(client *txnkv.Client, count int, pairAt func(int) (key, value []byte)) {
	// With one request per transaction, they commit in one phase.
	kv.TxnCommitBatchSize.Store(1 << 20)
	var group errgroup.Group
	group.SetLimit(writers)
	for first := 0; first < count; first += rowsPerTxn {
		group.Go(func() error {
			txn, err := client.Begin()
			if err != nil {
				return err
			}
			txn.SetEnable1PC(true)
			for position := first; position < min(first+rowsPerTxn, count); position++ {
				if err := txn.Set(pairAt(position)); err != nil {
					return err
				}
			}
			return txn.Commit(ctx)
		})
	}
	Must(group.Wait())
}

// query sends a request for the whole table, and returns the responses of all regions and pages.
func query(client *txnkv.Client, request coprocessor.Request) (responses [][]byte) {
	request.StartTs = now(client)
	start, end := tablePrefix(), kv.PrefixNextKey(tablePrefix())
	backoff := tikv.NewBackofferWithVars(ctx, backoffMs, nil)
	for bytes.Compare(start, end) < 0 {
		region := OK(client.GetRegionCache().LocateKey(backoff, start))
		part := &coprocessor.KeyRange{Start: start, End: end}
		if !region.Contains(end) {
			part.End = region.EndKey
		}
		request.Ranges = []*coprocessor.KeyRange{part}
		call := tikvrpc.NewRequest(tikvrpc.CmdCop, &request)
		reply := OK(client.SendReq(backoff, call, region.Region, requestTimeout))
		response := reply.Resp.(*coprocessor.Response)
		Expect(response.OtherError == "", "%s", response.OtherError)
		switch {
		case response.RegionError != nil:
			Must(backoff.Backoff(retry.BoRegionMiss, errors.New(response.RegionError.String())))
		case response.Locked != nil:
			locks := []*txnlock.Lock{txnlock.NewLock(response.Locked)}
			OK(client.GetLockResolver().ResolveLocks(backoff, request.StartTs, locks))
			Must(backoff.Backoff(retry.BoTxnLockFast, errors.New(response.Locked.String())))
		default:
			responses = append(responses, response.Data)
			start = part.End
			if request.PagingSize > 0 && response.Range != nil {
				start = response.Range.End
				request.PagingSize = min(2*request.PagingSize, pageSizeMax)
			}
		}
	}
	return responses
}
