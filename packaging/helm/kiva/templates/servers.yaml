{{- range $set := include "kiva.sets" . | fromYamlArray }}
{{- $server := $set.server }}
{{- $values := get $.Values (print $set.component "s") }}
{{- $name := print $.Release.Name "-" $set.component }}
{{- $labels := set (include "kiva.labels" $ | fromYaml) "app.kubernetes.io/component" $set.component | toJson }}
{{- $own := $labels }}
{{- $nodes := $values.nodeSelector | default dict }}
{{- if $set.zone }}
{{- $own = set (fromJson $labels) "kiva-zone" $set.zone | toJson }}
{{- $nodes = set (deepCopy $nodes) (include "kiva.zoneKey" $) $set.zone }}
{{- end }}
{{- $scheme := eq $server "etcd" | ternary "http" (include "kiva.scheme" $) | upper }}
{{- $restores := and (eq $server "etcd") ($.Values.restore).from }}
{{- $learnsZone := and (eq $server "scheduler") $.Values.stores.zones }}
{{- if gt (len $set.name) 52 }}
{{- fail (print $set.name " is too long for a StatefulSet: shorten the name of the release") }}
{{- end }}

{{- /* The stores of all zones share the configuration and the disruption budget. */}}
{{- if not $set.zone }}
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
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: {{ $set.name }}, labels: {{ $own }}}
spec:
  replicas: {{ ternary 0 $set.replicas $set.isStopped }}
  serviceName: {{ $.Release.Name }}-peers
  # No member is ready before the others run.
  podManagementPolicy: Parallel
  # The job of restart.yaml deletes the pods. Null clears the default of an earlier installation.
  updateStrategy: {type: OnDelete, rollingUpdate: null}
  minReadySeconds: {{ $.Values.minReadySeconds | default 10 }}
  selector: {matchLabels: {{ $own }}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {{- include "kiva.claim" $values | nindent 8 }}
  template:
    metadata:
      labels: {{ $own }}
      annotations: {{ merge (dict "checksum/config" (sha256sum $values.config)) $values.podAnnotations | toJson }}
    spec:
      {{- include "kiva.pod" $ | nindent 6 }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 300
      nodeSelector: {{ toJson $nodes }}
      tolerations: {{ toJson $values.tolerations }}
      {{- with $.Values.topologyKey }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: {{ quote . }}, labelSelector: {matchLabels: {{ $labels }}}}
      {{- end }}
      {{- if eq $set.component "member" }}
      topologySpreadConstraints:
        - topologyKey: {{ include "kiva.zoneKey" $ | quote }}
          maxSkew: 1
          whenUnsatisfiable: {{ empty $values.requireZones | ternary "ScheduleAnyway" "DoNotSchedule" }}
          {{- if $values.requireZones }}
          # Otherwise two zones would do, and the volumes would keep two members in one for good.
          minDomains: 3
          {{- end }}
          labelSelector: {matchLabels: {{ $labels }}}
      {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- include "kiva.tlsVolume" $ | nindent 8 }}
        {{- if $restores }}
        - {name: backups, persistentVolumeClaim: {claimName: {{ quote $.Values.backup.claim }}}}
        {{- end }}
        {{- if $values.config }}
        - {name: config, configMap: {name: {{ $name }}}}
        {{- end }}
      containers:
        - name: kiva
          image: {{ include "kiva.image" $ | quote }}
          {{- include "kiva.container" $ | nindent 10 }}
          {{- if $set.zone }}
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          {{- end }}
          {{- if $learnsZone }}
            # Kubernetes copies this label from the node. Before its version 1.35 it is empty.
            - name: ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['{{ include "kiva.zoneKey" $ }}']"}}
          {{- end }}
          {{- if eq $server "store" }}
            - {name: KIVA_STORE, value: "$(POD).{{ include "kiva.domain" $ }}:20160"}
          # Members hand their leadership over by themselves.
          lifecycle:
            preStop:
              exec:
                command: [kiva, ctl, {{ include "kiva.schedulers" $ | quote }}, store, drain, --timeout=20, --wait=240]
          {{- end }}
          args:
            {{- include (print "kiva.args." $server) $ | nindent 12 }}
            - --data-dir=/var/lib/kiva/{{ $server }}
            {{- if $learnsZone }}
            - --zone=$(ZONE)
            {{- end }}
            {{- with $set.zone }}
            - --labels=zone={{ . }},host=$(NODE)
            {{- end }}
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
            {{- include "kiva.tlsMount" $ | nindent 12 }}
            {{- if $restores }}
            - {name: backups, mountPath: /backups, readOnly: true}
            {{- end }}
            {{- if $values.config }}
            - {name: config, mountPath: /etc/kiva/config, readOnly: true}
            {{- end }}
{{- end }}

{{- /* New stores are empty, so they cannot stand in for those that the same upgrade would stop. */}}
{{- $wanted := dict }}
{{- range include "kiva.sets" . | fromYamlArray }}
{{- $_ := set $wanted .name (int .replicas) }}
{{- end }}
{{- $lowered := "" }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $labels := .metadata.labels | default dict }}
{{- if and (eq (get $labels "app.kubernetes.io/name") "kiva") (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) }}
{{- if lt (get $wanted .metadata.name | int) (int .spec.replicas) }}
{{- $lowered = .metadata.name }}
{{- end }}
{{- $_ := unset $wanted .metadata.name }}
{{- end }}
{{- end }}
{{- if and $lowered $wanted }}
{{- fail (print "this would stop pods of " $lowered " before the new zones have their data: add the zones first, then `kiva ctl store remove` the old stores, and lower their number last") }}
{{- end }}
