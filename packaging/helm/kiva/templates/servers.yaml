{{- $modes := dict "cluster" (list "scheduler" "store") "etcd" (list "etcd") }}
{{- range $server := required "mode is cluster or etcd" (get $modes .Values.mode) }}
{{- $component := eq $server "store" | ternary "store" "member" }}
{{- $values := get $.Values (print $component "s") }}
{{- $name := print $.Release.Name "-" $component }}
{{- $labels := set (include "kiva.labels" $ | fromYaml) "app.kubernetes.io/component" $component | toJson }}
{{- $scheme := eq $server "etcd" | ternary "http" (include "kiva.scheme" $) | upper }}
{{- if $values.config }}
{{- if eq $server "etcd" }}{{ fail "the mode etcd takes members.args, not members.config" }}{{ end }}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: {{ $name }}, labels: {{ $labels }}}
data:
  kiva.toml: {{ toJson $values.config }}
{{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: {{ $name }}, labels: {{ $labels }}}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {{ $labels }}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: {{ $name }}, labels: {{ $labels }}}
spec:
  replicas: {{ $values.replicas }}
  serviceName: {{ $.Release.Name }}-peers
  # No member is ready before the others run. Updates still go one by one.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector: {matchLabels: {{ $labels }}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ $values.storage }}}}
        {{- with $values.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
  template:
    metadata:
      labels: {{ $labels }}
      annotations: {{ merge (dict "checksum/config" (sha256sum $values.config)) $values.podAnnotations | toJson }}
    spec:
      {{- include "kiva.pod" $ | nindent 6 }}
      terminationGracePeriodSeconds: 300
      nodeSelector: {{ toJson $values.nodeSelector }}
      tolerations: {{ toJson $values.tolerations }}
      {{- with $.Values.topologyKey }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: {{ quote . }}, labelSelector: {matchLabels: {{ $labels }}}}
      {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- with $.Values.tlsSecret }}
        - {name: tls, secret: {secretName: {{ quote . }}, defaultMode: 288}}
        {{- end }}
        {{- if $values.config }}
        - {name: config, configMap: {name: {{ $name }}}}
        {{- end }}
      containers:
        - name: kiva
          image: {{ include "kiva.image" $ | quote }}
          {{- include "kiva.container" $ | nindent 10 }}
          {{- if eq $server "store" }}
            - {name: KIVA_STORE, value: "$(POD).{{ include "kiva.domain" $ }}:20160"}
          # Members hand their leadership over by themselves.
          lifecycle:
            preStop:
              exec:
                command: [kiva, ctl, {{ include "kiva.schedulers" $ | quote }}, store, drain]
          {{- end }}
          args:
            {{- include (print "kiva.args." $server) $ | nindent 12 }}
            - --data-dir=/var/lib/kiva/{{ $server }}
            {{- if $values.config }}
            - --config=/etc/kiva/config/kiva.toml
            {{- end }}
            {{- range $values.args }}
            - {{ quote . }}
            {{- end }}
          ports:
            - name: metrics
              containerPort: {{ get (dict "scheduler" 2379 "store" 20180 "etcd" 2381) $server }}
          startupProbe:
            httpGet: {path: /livez, port: metrics, scheme: {{ $scheme }}}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /livez, port: metrics, scheme: {{ $scheme }}}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics, scheme: {{ $scheme }}}
            timeoutSeconds: 5
            periodSeconds: 5
          resources: {{ toJson $values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kiva}
            - {name: tmp, mountPath: /tmp}
            {{- if $.Values.tlsSecret }}
            - {name: tls, mountPath: /etc/kiva/tls, readOnly: true}
            {{- end }}
            {{- if $values.config }}
            - {name: config, mountPath: /etc/kiva/config, readOnly: true}
            {{- end }}
{{- end }}
