package etcd

import (
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
)

// TestFullDisk fills a small file system, which only the member sees, and frees it again.
func TestFullDisk(t *testing.T) {
	disk := t.TempDir()
	mount := "mount -t tmpfs -o size=600m tmpfs " + disk
	if output, err := exec.Command("unshare", "-Urm", "sh", "-c", mount).CombinedOutput(); err != nil {
		stop := t.Skipf
		if os.Getenv("CI") == "true" {
			stop = t.Fatalf
		}
		stop("needs user namespaces: %v %s", err, output)
	}
	wrapper := filepath.Join(t.TempDir(), "etcd")
	script := fmt.Sprintf("#!/bin/sh\nexec unshare -Urm sh -c '%s && exec \"$0\" \"$@\"' '%s' \"$@\"\n",
		mount, e2e.BinPath.Etcd)
	require.NoError(t, os.WriteFile(wrapper, []byte(script), 0o700))
	member := startServer(t, wrapper, filepath.Join(disk, "data"))
	kv, ctx := pb.NewKVClient(member.ClientConn), t.Context()

	key := func(number int) []byte { return fmt.Appendf(nil, "k%05d", number) }
	put := func(number int) error {
		value := make([]byte, 256<<10)
		rand.Read(value)
		_, err := kv.Put(ctx, &pb.PutRequest{Key: key(number), Value: value})
		return err
	}
	count, err := 0, put(0)
	for ; err == nil; err = put(count) {
		count++
	}
	require.ErrorIs(t, err, rpctypes.ErrGRPCNoSpace)
	require.Greater(t, count, 400)

	const step = 20
	for first := 0; first < count; first += step {
		found, err := kv.Range(ctx, &pb.RangeRequest{Key: key(first)})
		require.NoError(t, err)
		require.EqualValues(t, 1, found.Count)
		deleted, err := kv.DeleteRange(ctx,
			&pb.DeleteRangeRequest{Key: key(first), RangeEnd: key(first + step)})
		require.NoError(t, err)
		_, err = kv.Compact(ctx, &pb.CompactionRequest{Revision: deleted.Header.Revision, Physical: true})
		require.NoError(t, err)
	}
	require.Eventually(t, func() bool { return put(0) == nil }, 2*time.Minute, 100*time.Millisecond)
}
