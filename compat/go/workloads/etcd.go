// etcd's clients under bursts, beside a frozen client, and on a slow link.

package main

import (
	"bytes"
	"context"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	. "kiva/compat/checks"
)

const (
	largeValueSize = 1_000_000
	leaseTTL       = 10 * time.Second
	// Longest wait for one call or event.
	callTimeout = time.Minute
)

// connectEtcd returns a client once the cluster has a leader.
func connectEtcd(options ...grpc.DialOption) *clientv3.Client {
	client := OK(clientv3.New(clientv3.Config{
		Endpoints:   []string{*address},
		DialOptions: options,
		Logger:      zap.NewNop(),
	}))
	OK(client.Get(ctx, "leader"))
	return client
}

func put(client *clientv3.Client, key, value []byte) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	_, err := client.Put(ctx, string(key), string(value))
	return err
}

// putAtOnce starts a put for each pair at the same time, and fails unless all succeed.
func (s series) putAtOnce(client *clientv3.Client) {
	outcomes := make(chan error)
	start := make(chan struct{})
	for position := range s.count {
		key, value := s.pairAt(position)
		go func() {
			<-start
			outcomes <- put(client, key, value)
		}()
	}
	close(start)
	refused := 0
	var last error
	for range s.count {
		if err := <-outcomes; err != nil {
			refused++
			last = err
		}
	}
	Expect(refused == 0, "%d refused or unanswered: %v", refused, last)
}

// get reads the series in one call.
func (s series) get(client *clientv3.Client) {
	pairs := OK(client.Get(ctx, s.prefix, clientv3.WithPrefix())).Kvs
	Expect(len(pairs) == s.count, "%d of %d keys exist", len(pairs), s.count)
	for position, pair := range pairs {
		s.expect(position, pair.Key, pair.Value)
	}
}

// watcher has the events of a key, on a stream of its own.
type watcher struct {
	responses clientv3.WatchChan
	pending   []*clientv3.Event
}

func watch(client *clientv3.Client, key []byte) *watcher {
	responses := clientv3.NewWatcher(client).Watch(ctx, string(key), clientv3.WithCreatedNotify())
	Expect((<-responses).Created, "the watch is not created")
	return &watcher{responses: responses}
}

// expect fails unless the next event has this value.
func (w *watcher) expect(value []byte) {
	for len(w.pending) == 0 {
		select {
		case response, isOpen := <-w.responses:
			Expect(isOpen, "a watch has ended")
			Must(response.Err())
			w.pending = response.Events
		case <-time.After(callTimeout):
			Expect(false, "a watch is silent")
		}
	}
	Expect(bytes.Equal(w.pending[0].Kv.Value, value), "a watch has a wrong event")
	w.pending = w.pending[1:]
}

// bystander is a client with a lease and a watch, which no other client may disturb.
type bystander struct {
	client   *clientv3.Client
	lease    clientv3.LeaseID
	renewals <-chan *clientv3.LeaseKeepAliveResponse
	watcher  *watcher
}

const bystanderKey = "bystander"

func startBystander() bystander {
	client := connectEtcd()
	lease := OK(client.Grant(ctx, int64(leaseTTL.Seconds()))).ID
	return bystander{client, lease, OK(client.KeepAlive(ctx, lease)), watch(client, []byte(bystanderKey))}
}

// liveFor writes with the lease after each renewal, and expects the event.
func (b bystander) liveFor(duration time.Duration) {
	for end := time.Now().Add(duration); time.Now().Before(end); {
		_, isAlive := <-b.renewals
		Expect(isAlive, "the other client has lost its lease")
		value := time.Now().String()
		OK(b.client.Put(ctx, bystanderKey, value, clientv3.WithLease(b.lease)))
		b.watcher.expect([]byte(value))
	}
}

func burst() {
	Measure("100 concurrent puts of 1 MB", func() string {
		values := series{prefix: "burst/", count: 100, valueSize: largeValueSize}
		client := connectEtcd()
		values.putAtOnce(client)
		values.get(client)
		return "0 refused"
	})
}

func frozen() {
	const watches, rewrites = 160, 6
	key := []byte("configuration")
	var ice freezer
	var watchers []*watcher
	hasLived := timed(fmt.Sprintf("lease and watch beside %d frozen watches", watches), func() {
		sleeper := connectEtcd(grpc.WithContextDialer(ice.dial))
		for range watches {
			watchers = append(watchers, watch(sleeper, key))
		}
		other := startBystander()
		writer := connectEtcd()
		ice.Lock()
		defer ice.Unlock()
		for version := range rewrites {
			Must(put(writer, key, noise(version, largeValueSize)))
		}
		other.liveFor(2 * leaseTTL)
	})
	if !hasLived {
		return
	}
	timed("the frozen client catches up", func() {
		for version := range rewrites {
			value := noise(version, largeValueSize)
			for _, watcher := range watchers {
				watcher.expect(value)
			}
		}
	})
}

// slowLink moves values that take longer than a lease lives at 10 Mbit/s.
func slowLink() {
	timed("16 puts of 1 MB and their list, beside a lease", func() {
		values := series{prefix: "slow/", count: 16, valueSize: largeValueSize}
		other := startBystander()
		client := connectEtcd()
		values.putAtOnce(client)
		values.get(client)
		other.liveFor(leaseTTL)
	})
}
