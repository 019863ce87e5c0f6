{{- define "kiva.image" -}}
{{ required "set image.repository" .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{- define "kiva.scheme" -}}
{{ if .Values.tlsSecret }}https{{ else }}http{{ end }}
{{- end }}

{{/* Domain of all servers, which one wildcard certificate covers. */}}
{{- define "kiva.domain" -}}
{{ .Release.Name }}-peers.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "kiva.labels" -}}
app.kubernetes.io/name: kiva
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* All members by a format, in which %[1]s is the name and %[2]s the domain. */}}
{{- define "kiva.members" -}}
{{- $root := index . 0 }}
{{- $format := index . 1 }}
{{- range $number := until (int $root.Values.members.replicas) }}
{{- if $number }},{{ end }}
{{- printf $format (printf "%s-member-%d" $root.Release.Name $number) (include "kiva.domain" $root) }}
{{- end }}
{{- end }}

{{/* Flag for `kiva ctl` and stores. `kiva etcd` answers them on its peer port. */}}
{{- define "kiva.schedulers" -}}
{{- $port := eq .Values.mode "etcd" | ternary "2380" "2379" -}}
--schedulers={{ include "kiva.members" (list . (print "%[1]s.%[2]s:" $port)) }}
{{- end }}

{{- define "kiva.zoneKey" -}}
{{ .Values.zoneKey | default "topology.kubernetes.io/zone" }}
{{- end }}

{{/* The StatefulSets in the order of an upgrade, as a list in YAML. */}}
{{- define "kiva.sets" -}}
{{- $recover := .Values.recover | default dict }}
- name: {{ .Release.Name }}-member
  component: member
  server: {{ required "mode is cluster or etcd" (get (dict "cluster" "scheduler" "etcd" "etcd") .Values.mode) }}
  replicas: {{ .Values.members.replicas }}
  isStopped: {{ or $recover.member $recover.fromStore | empty | not }}
{{- if eq .Values.mode "cluster" }}
{{- $zones := set (.Values.stores.zones | default dict | deepCopy) "" .Values.stores.replicas }}
{{- range $zone, $replicas := $zones }}
- name: {{ regexReplaceAll "[^a-z0-9]" (lower $zone) "-" | print $.Release.Name "-store-" | trimSuffix "-" }}
  component: store
  server: store
  zone: {{ quote $zone }}
  replicas: {{ int $replicas }}
  isStopped: {{ $recover.fromStore | empty | not }}
{{- end }}
{{- end }}
{{- end }}

{{/* Claim with the data of a member or a store. */}}
{{- define "kiva.claim" -}}
accessModes: [ReadWriteOnce]
resources: {requests: {storage: {{ .storage }}}}
{{- with .storageClass }}
storageClassName: {{ quote . }}
{{- end }}
{{- end }}

{{/* Fields of every pod. They meet the Pod Security Standard `restricted`. */}}
{{- define "kiva.pod" -}}
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- define "kiva.tlsVolume" }}
{{- with .Values.tlsSecret }}
- {name: tls, secret: {secretName: {{ quote . }}, defaultMode: 288}}
{{- end }}
{{- end }}

{{- define "kiva.tlsMount" }}
{{- if .Values.tlsSecret }}
- {name: tls, mountPath: /etc/kiva/tls, readOnly: true}
{{- end }}
{{- end }}

{{/* Fields of every container. The list of variables comes last, so that it can be continued. */}}
{{- define "kiva.container" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
terminationMessagePolicy: FallbackToLogsOnError
env:
  - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
  {{- if .Values.tlsSecret }}
  - {name: KIVA_CA_PATH, value: /etc/kiva/tls/ca.crt}
  - {name: KIVA_CERT_PATH, value: /etc/kiva/tls/tls.crt}
  - {name: KIVA_KEY_PATH, value: /etc/kiva/tls/tls.key}
  {{- end }}
{{- end }}

{{/* Command lines of the three servers. */}}
{{- define "kiva.args.scheduler" -}}
- scheduler
- --name=$(POD)
- --addr=0.0.0.0:2379
- --peer-addr=0.0.0.0:2380
- --advertise-addr=$(POD).{{ include "kiva.domain" . }}:2379
- --advertise-peer-addr=$(POD).{{ include "kiva.domain" . }}:2380
- --initial-cluster={{ include "kiva.members" (list . "%[1]s=%[1]s.%[2]s:2380") }}
{{- if and .Values.stores.zones (not (regexMatch "(?m)^ *location-labels" .Values.members.config)) }}
- --location-labels=zone,host
{{- end }}
{{- end }}

{{- define "kiva.args.store" -}}
- store
- --addr=0.0.0.0:20160
- --status-addr=0.0.0.0:20180
- --advertise-addr=$(KIVA_STORE)
- --advertise-status-addr=$(POD).{{ include "kiva.domain" . }}:20180
- {{ include "kiva.schedulers" . }}
{{- end }}

{{- define "kiva.args.etcd" -}}
{{- $scheme := include "kiva.scheme" . -}}
- etcd
- --name=$(POD)
- --listen-client-urls={{ $scheme }}://0.0.0.0:2379
- --listen-peer-urls={{ $scheme }}://0.0.0.0:2380
- --listen-metrics-urls=http://0.0.0.0:2381
- --advertise-client-urls={{ $scheme }}://$(POD).{{ include "kiva.domain" . }}:2379
- --initial-cluster={{ include "kiva.members" (list . (print "%[1]s=" $scheme "://%[1]s.%[2]s:2380")) }}
{{- with (.Values.restore).from }}
- {{ print "--restore-from=/backups/" . | quote }}
{{- end }}
{{- if .Values.tlsSecret }}
{{- range list "" "peer-" }}
- --{{ . }}trusted-ca-file=$(KIVA_CA_PATH)
- --{{ . }}cert-file=$(KIVA_CERT_PATH)
- --{{ . }}key-file=$(KIVA_KEY_PATH)
{{- end }}
- --client-cert-auth
- --peer-cert-allowed-cn={{ .Values.nodeCommonName }}
{{- end }}
{{- end }}
