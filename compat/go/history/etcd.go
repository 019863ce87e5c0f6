package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	. "kiva/compat/checks"
)

const etcdTimeout = 5 * time.Second

// connectEtcd returns an executor that reads in one request, and writes if nothing has changed
// since. A plan must read the keys that it writes.
func connectEtcd(members []string) executor {
	tls := OK(security.ToTLSConfig())
	client := OK(etcd.New(etcd.Config{Endpoints: members, TLS: tls, Logger: zap.NewNop()}))
	return func(p plan, snapshot map[string]string) (string, error) {
		ctx, cancel := context.WithTimeout(ctx, etcdTimeout)
		defer cancel()
		var gets, puts []etcd.Op
		for _, key := range p.Reads {
			gets = append(gets, etcd.OpGet(key))
		}
		read, err := client.Txn(ctx).Then(gets...).Commit()
		if err != nil {
			return "refused", err
		}
		var unchanged []etcd.Cmp
		for at, key := range p.Reads {
			snapshot[key] = ""
			for _, pair := range read.Responses[at].GetResponseRange().Kvs {
				snapshot[key] = string(pair.Value)
			}
			if slices.Contains(p.Writes, key) {
				next := read.Header.Revision + 1
				unchanged = append(unchanged, etcd.Compare(etcd.ModRevision(key), "<", next))
				puts = append(puts, etcd.OpPut(key, fmt.Sprintf("%s %d", snapshot[key], p.ID)))
			}
		}
		switch written, err := client.Txn(ctx).If(unchanged...).Then(puts...).Commit(); {
		case err != nil:
			return "unknown", err
		case !written.Succeeded:
			return "refused", errors.New("a list has changed")
		default:
			return "committed", nil
		}
	}
}
