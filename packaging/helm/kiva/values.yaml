# `cluster` runs schedulers and stores, `etcd` only members of `kiva etcd`.
mode: cluster

image:
  # Required: where you have pushed the image of packaging/Containerfile.
  repository: ""
  # Default: the version of the chart.
  tag: ""
  pullSecrets: []

# Secret with ca.crt, tls.crt and tls.key of a node certificate. Empty for no TLS.
tlsSecret: ""
# Mode `etcd`: common name of that certificate, which keeps clients off the peer port.
nodeCommonName: kiva-node

# No two members, and no two stores, share a value of this node label. Empty to allow it.
topologyKey: kubernetes.io/hostname

# Members of the scheduler, or of `kiva etcd`.
members:
  replicas: 3
  storage: 10Gi
  storageClass: ""
  resources:
    requests: {cpu: 500m}
    limits: {memory: 2Gi}
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}
  # Further flags.
  args: []
  # Configuration file in TOML; not for the mode `etcd`.
  config: ""

stores:
  replicas: 3
  storage: 100Gi
  storageClass: ""
  # The memory budget is half of the limit.
  resources:
    requests: {cpu: "1"}
    limits: {memory: 4Gi}
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}
  args: []
  config: ""

backup:
  # Cron schedule, such as "0 2 * * *". Empty for no backups.
  schedule: ""
  # Existing volume claim for the backups.
  claim: ""
  # Mode `cluster`: s3://BUCKET/PATH instead of a claim, and a secret with the AWS_ variables.
  url: ""
  envSecret: ""
  # Mode `cluster`: secret with the encryption key as backup.key.
  keySecret: ""
  # Mode `cluster`: period that stays restorable.
  keep: 7d
  # Mode `etcd`: image with etcdctl.
  etcdctlImage: ""
  resources: {}
