// Scans on etcd's API.
//
// go-ycsb's driver fails a scan unless `count` in the response equals the limit. But `count` is the
// number of all keys in the range, so it discards nearly every correct response, also of etcd. This
// file sends the same request with the same client, and keeps the records.

package main

import (
	"context"
	"encoding/json"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

type etcdScanner struct{ client *clientv3.Client }

// connectEtcd returns once the cluster has a leader.
func connectEtcd(endpoints []string) *etcdScanner {
	client := must(clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()}))
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	must(client.Get(ctx, "leader"))
	return &etcdScanner{client}
}

// scan returns up to `limit` records, and the number of all keys from `first` on.
func (s *etcdScanner) scan(ctx context.Context, table, first string, limit int) ([]record, int, error) {
	options := []clientv3.OpOption{clientv3.WithFromKey(), clientv3.WithLimit(int64(limit))}
	response, err := s.client.Get(ctx, table+":"+first, options...)
	if err != nil {
		return nil, 0, err
	}
	records := make([]record, len(response.Kvs))
	for at, pair := range response.Kvs {
		if err := json.Unmarshal(pair.Value, &records[at]); err != nil {
			return nil, 0, fmt.Errorf("%s: %w", pair.Key, err)
		}
	}
	return records, int(response.Count), nil
}
