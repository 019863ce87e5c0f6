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
# Node label with the zone.
zoneKey: topology.kubernetes.io/zone

# Time for which all pods have to be ready before an upgrade restarts the next one.
minReadySeconds: 10
# Longest wait for that. Then the upgrade fails, and restarts no further pod.
restartTimeoutSeconds: 900
# Makes `helm install` wait until the cluster is ready. Helm's own `--wait` does not see these pods.
waitForPods: false

# Members of the scheduler, or of `kiva etcd`.
members:
  replicas: 3
  # Members prefer different zones. True leaves one pending rather than spread them unevenly.
  requireZones: false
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
  # Stores without a zone; 0 if all have one.
  replicas: 3
  # Stores in each zone, such as {eu-1a: 1, eu-1b: 1, eu-1c: 1}.
  zones: {}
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
  # Also for a restore.
  resources: {}

# Only for `helm install`. The claim and the secrets are those of `backup`.
restore:
  # Folder on the claim, named after the release that wrote it, or s3://BUCKET/PATH.
  # Mode `etcd`: snapshot file on the claim.
  from: ""
  # Mode `cluster`: further arguments of `kiva ctl restore`, such as a backup's name or --at.
  args: []

# Only for `helm upgrade`, after a majority is lost for good. The members are stopped while a pod is
# named here. See docs/kubernetes.md.
recover:
  # Pod of the surviving member, for `kiva ctl recover member`.
  member: ""
  # If no member is left, pod of a store, for `kiva ctl recover scheduler`. Stops the stores too.
  fromStore: ""
  # False only shows the plan.
  confirm: false
  # Further flags, such as --tick-ms.
  args: []
