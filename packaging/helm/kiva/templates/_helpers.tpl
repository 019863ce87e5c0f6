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

{{- define "kiva.schedulers" -}}
--schedulers={{ include "kiva.members" (list . "%[1]s.%[2]s:2379") }}
{{- end }}

{{/* Fields of every pod. They meet the Pod Security Standard `restricted`. */}}
{{- define "kiva.pod" -}}
automountServiceAccountToken: false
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
