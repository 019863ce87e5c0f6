package etcd

import (
	"context"
	"fmt"
	"math/rand"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// TestSameAnswers sends random requests, also invalid ones, to Kiva and to etcd, and compares the
// answers. Then each starts from a snapshot of the other, and they are compared again.
func TestSameAnswers(t *testing.T) {
	kiva, etcd := e2e.BinPath.Etcd, filepath.Join(filepath.Dir(e2e.BinPath.Etcd), "original")
	requests := requests{Rand: rand.New(rand.NewSource(1))}
	servers := [2]server{startServer(t, kiva, t.TempDir()), startServer(t, etcd, t.TempDir())}
	requests.compare(t, servers, 4000)

	ofKiva, ofEtcd, restored := servers[0].save(t), servers[1].save(t), filepath.Join(t.TempDir(), "etcd")
	run(t, e2e.BinPath.Etcdutl, "snapshot", "status", ofKiva)
	run(t, e2e.BinPath.Etcdutl, "snapshot", "restore", ofKiva, "--data-dir", restored)
	fromEtcd := startServer(t, kiva, t.TempDir(), "--restore-from", ofEtcd)
	fromKiva := startServer(t, etcd, restored)
	requests.compare(t, [2]server{fromEtcd, fromKiva}, 1000)
}

type server struct {
	address string
	*grpc.ClientConn
}

func startServer(t *testing.T, binary, directory string, flags ...string) server {
	address := fmt.Sprintf("127.0.0.1:%d", freePort())
	command := exec.CommandContext(t.Context(), binary, append(flags,
		"--data-dir", directory, "--log-level", "error", "--unsafe-no-fsync",
		"--listen-client-urls", "http://"+address, "--advertise-client-urls", "http://"+address,
		"--listen-peer-urls", "http://127.0.0.1:0")...)
	command.Stderr = os.Stderr
	require.NoError(t, command.Start())
	t.Cleanup(func() { _ = command.Wait() })
	connection, err := grpc.NewClient(address,
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.WaitForReady(true)))
	require.NoError(t, err)
	t.Cleanup(func() { _ = connection.Close() })
	return server{address, connection}
}

func (s server) save(t *testing.T) string {
	file := filepath.Join(t.TempDir(), "snapshot.db")
	// etcd commits its backend every 100 ms, and this forces it.
	run(t, e2e.BinPath.Etcdctl, "--endpoints", s.address, "defrag")
	run(t, e2e.BinPath.Etcdctl, "--endpoints", s.address, "snapshot", "save", file)
	return file
}

func run(t *testing.T, binary string, arguments ...string) {
	output, err := exec.CommandContext(t.Context(), binary, arguments...).CombinedOutput()
	require.NoError(t, err, "%s", output)
}

// requests is a source of requests on a few keys and leases.
type requests struct {
	*rand.Rand
	revision, compacted int64
}

type response interface {
	GetHeader() *pb.ResponseHeader
	String() string
}

func (r *requests) compare(t *testing.T, servers [2]server, count int) {
	for range count {
		method, request, newResponse := r.next()
		var answers [2]string
		for at, server := range servers {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			response := newResponse()
			if err := server.Invoke(ctx, "/etcdserverpb."+method, request, response); err != nil {
				answers[at] = err.Error()
			} else {
				r.revision = response.GetHeader().Revision
				*response.GetHeader() = pb.ResponseHeader{Revision: r.revision}
				answers[at] = response.String()
			}
			cancel()
		}
		require.Equal(t, answers[1], answers[0], "%s %v", method, request)
	}
	require.Greater(t, r.revision, int64(count/10))
	require.Equal(t, r.history(t, servers[1]), r.history(t, servers[0]))
}

// history returns all events after the last compaction.
func (r *requests) history(t *testing.T, s server) (events []string) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	stream, err := pb.NewWatchClient(s.ClientConn).Watch(ctx)
	require.NoError(t, err)
	create := &pb.WatchCreateRequest{RangeEnd: []byte{0}, StartRevision: r.compacted + 1, PrevKv: true}
	require.NoError(t, stream.Send(&pb.WatchRequest{
		RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create},
	}))
	for last := r.compacted; last < r.revision; {
		response, err := stream.Recv()
		require.NoError(t, err)
		for _, event := range response.Events {
			events, last = append(events, event.String()), event.Kv.ModRevision
		}
	}
	return events
}

func (r *requests) next() (string, any, func() response) {
	switch kind := r.Intn(100); {
	case kind < 25:
		return "KV/Range", r.read(), func() response { return &pb.RangeResponse{} }
	case kind < 50:
		return "KV/Put", r.put(), func() response { return &pb.PutResponse{} }
	case kind < 55:
		return "KV/DeleteRange", r.delete(), func() response { return &pb.DeleteRangeResponse{} }
	case kind < 93:
		return "KV/Txn", r.txn(2), func() response { return &pb.TxnResponse{} }
	case kind < 94:
		request := &pb.CompactionRequest{Revision: max(r.revision-r.Int63n(30), 1), Physical: true}
		r.compacted = max(r.compacted, request.Revision)
		return "KV/Compact", request, func() response { return &pb.CompactionResponse{} }
	case kind < 98:
		request := &pb.LeaseGrantRequest{ID: 1 + r.Int63n(3), TTL: 3600}
		return "Lease/LeaseGrant", request, func() response { return &pb.LeaseGrantResponse{} }
	default:
		request := &pb.LeaseRevokeRequest{ID: 1 + r.Int63n(3)}
		return "Lease/LeaseRevoke", request, func() response { return &pb.LeaseRevokeResponse{} }
	}
}

func (r *requests) oneIn(n int) bool { return r.Intn(n) == 0 }

func (r *requests) key() []byte {
	if r.oneIn(200) {
		return nil
	}
	keys := []string{"\x00", "a", "a\x00", "a/1", "a/2", "a0", "b", "c", "d", "e", "\xff"}
	return []byte(keys[r.Intn(len(keys))])
}

func (r *requests) end() []byte {
	if r.oneIn(2) {
		return nil
	}
	return r.key()
}

// near returns a revision around the current one in one of n cases, and zero otherwise.
func (r *requests) near(n int) int64 {
	if !r.oneIn(n) {
		return 0
	}
	return max(r.revision+2-r.Int63n(25), 0)
}

func (r *requests) read() *pb.RangeRequest {
	request := &pb.RangeRequest{
		Key: r.key(), RangeEnd: r.end(), Limit: r.Int63n(5) - 1, Revision: r.near(5),
		KeysOnly: r.oneIn(5), CountOnly: r.oneIn(8), Serializable: r.oneIn(2),
		MinModRevision: r.near(8), MaxModRevision: r.near(8),
		MinCreateRevision: r.near(8), MaxCreateRevision: r.near(8),
	}
	if r.oneIn(3) {
		request.SortTarget = pb.RangeRequest_SortTarget(r.Intn(5))
		request.SortOrder = pb.RangeRequest_SortOrder(r.Intn(3))
		// Without an order, etcd applies the limit before it sorts.
		if request.SortOrder == pb.RangeRequest_NONE {
			request.Limit = 0
		}
	}
	return request
}

func (r *requests) put() *pb.PutRequest {
	request := &pb.PutRequest{
		Key: r.key(), PrevKv: r.oneIn(3), IgnoreValue: r.oneIn(20), IgnoreLease: r.oneIn(20),
	}
	if !request.IgnoreValue || r.oneIn(4) {
		request.Value = []byte{byte('0' + r.Intn(10))}
	}
	// With two faults, the error of etcd depends on whether the put is part of a transaction.
	if r.oneIn(6) && !request.IgnoreValue {
		request.Lease = 1 + r.Int63n(3)
	}
	return request
}

func (r *requests) delete() *pb.DeleteRangeRequest {
	return &pb.DeleteRangeRequest{Key: r.key(), RangeEnd: r.end(), PrevKv: r.oneIn(2)}
}

func (r *requests) txn(depth int) *pb.TxnRequest {
	txn := &pb.TxnRequest{Success: r.branch(depth), Failure: r.branch(depth)}
	for range r.Intn(3) {
		operands := []*pb.Compare{
			{Target: pb.Compare_VERSION, TargetUnion: &pb.Compare_Version{Version: r.Int63n(3)}},
			{Target: pb.Compare_CREATE, TargetUnion: &pb.Compare_CreateRevision{CreateRevision: r.near(2)}},
			{Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: r.near(2)}},
			{Target: pb.Compare_VALUE, TargetUnion: &pb.Compare_Value{Value: []byte("5")}},
			{Target: pb.Compare_LEASE, TargetUnion: &pb.Compare_Lease{Lease: r.Int63n(3)}},
		}
		compare := operands[r.Intn(len(operands))]
		compare.Key, compare.RangeEnd = r.key(), r.end()
		compare.Result = pb.Compare_CompareResult(r.Intn(4))
		txn.Compare = append(txn.Compare, compare)
	}
	return txn
}

func (r *requests) branch(depth int) (operations []*pb.RequestOp) {
	for range r.Intn(4) {
		operation := &pb.RequestOp{}
		switch kind := r.Intn(8); {
		case kind < 3:
			operation.Request = &pb.RequestOp_RequestRange{RequestRange: r.read()}
		case kind == 3:
			request := r.delete()
			// etcd overlooks a put inside a deleted range without an end, and may crash on it.
			if string(request.RangeEnd) == "\x00" {
				request.RangeEnd = nil
			}
			operation.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: request}
		case kind == 4 && depth > 0:
			operation.Request = &pb.RequestOp_RequestTxn{RequestTxn: r.txn(depth - 1)}
		default:
			operation.Request = &pb.RequestOp_RequestPut{RequestPut: r.put()}
		}
		operations = append(operations, operation)
	}
	return operations
}
