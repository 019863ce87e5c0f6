apiVersion: v2
name: kiva
description: A Kiva cluster, or Kiva in place of etcd
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.25.0-0"
