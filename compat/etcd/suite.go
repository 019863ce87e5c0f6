// Package etcd pins etcd's own tools and tests, and runs its robustness traffic on Kiva.
package etcd

import _ "go.etcd.io/etcd/tests/v3/common"
