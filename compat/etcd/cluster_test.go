package etcd

import (
	"context"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/tests/v3/framework"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
)

func TestMain(m *testing.M) {
	framework.E2eTestRunner.TestMain(m)
}

// startCluster starts members from the binary `etcd` in --bin-dir.
func startCluster(t *testing.T, size int, options ...e2e.EPClusterOption) *e2e.EtcdProcessCluster {
	cluster, err := e2e.NewEtcdProcessCluster(t.Context(), t, append(options,
		e2e.WithClusterSize(size),
		e2e.WithBasePort(21000),
		e2e.WithWatchProcessNotifyInterval(100*time.Millisecond),
		e2e.WithKeepDataDir(true))...)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, cluster.Close()) })
	return cluster
}

// Last port in use. All are below those that the system assigns, so no connection takes one.
var lastPort atomic.Int32

func freePort() int {
	return 22000 + int(lastPort.Add(1))
}

// killLeader kills the leader, and starts it again after the others have elected a new one.
func killLeader(t *testing.T, cluster *e2e.EtcdProcessCluster) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	leader, others := splitLeader(ctx, t, cluster)
	require.NoError(t, leader.Kill())
	require.NoError(t, leader.Wait(ctx))
	cluster.WaitMembersForLeader(ctx, t, others)
	require.NoError(t, leader.Start(ctx))
}

// pauseLeader suspends the leader until the others have replaced it.
func pauseLeader(t *testing.T, cluster *e2e.EtcdProcessCluster) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	leader, others := splitLeader(ctx, t, cluster)
	process := leader.Logs().(interface{ Pid() int }).Pid()
	require.NoError(t, syscall.Kill(process, syscall.SIGSTOP))
	defer syscall.Kill(process, syscall.SIGCONT)
	cluster.WaitMembersForLeader(ctx, t, others)
}

func splitLeader(
	ctx context.Context, t *testing.T, cluster *e2e.EtcdProcessCluster,
) (leader e2e.EtcdProcess, others []e2e.EtcdProcess) {
	position := cluster.WaitMembersForLeader(ctx, t, cluster.Procs)
	others = append(others, cluster.Procs[:position]...)
	return cluster.Procs[position], append(others, cluster.Procs[position+1:]...)
}
