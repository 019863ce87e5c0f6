// Package kubernetes pins the storage tests of Kubernetes. They run from the module cache, with
// ./server in the place of etcd.
package kubernetes

import _ "k8s.io/apiserver/pkg/storage/etcd3"
