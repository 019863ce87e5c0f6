{{- /*
Recovery from a lost majority of the members. A job does it on the volume of one stopped pod. No
server gets a flag for it, and no member runs while the values are set: so neither a restart nor a
forgotten value repeats it on a cluster that has moved on.
*/}}
{{- if regexMatch "force-new-cluster" (toJson .Values.members.args) }}
{{- fail "--force-new-cluster would make a cluster of each member, at every start: set recover.member instead" }}
{{- end }}
{{- $recover := .Values.recover | default dict }}
{{- with $pod := or $recover.member $recover.fromStore }}
{{- $namespace := $.Release.Namespace }}
{{- $members := print $.Release.Name "-member" }}
{{- $component := empty $recover.member | ternary "store" "member" }}
{{- $values := get $.Values (print $component "s") }}
{{- /* A string, such as "false" from --set-string, would count as true. */}}
{{- $isConfirmed := eq (toString $recover.confirm) "true" }}

{{- if or $.Release.IsInstall (and $recover.member $recover.fromStore) }}
{{- fail "set either recover.member or recover.fromStore, and only for `helm upgrade`" }}
{{- end }}
{{- if not (and (hasPrefix (print $.Release.Name "-" $component "-") (toString $pod)) (lookup "v1" "PersistentVolumeClaim" $namespace (print "data-" $pod))) }}
{{- fail (print $pod " is no pod of a " $component " with a volume claim") }}
{{- end }}

{{- /* Members that have all lost their disks form a new cluster, in which no store is ready. */}}
{{- $hasMajority := false }}
{{- $hasStores := false }}
{{- range include "kiva.sets" $ | fromYamlArray }}
{{- $running := lookup "apps/v1" "StatefulSet" $namespace .name }}
{{- $ready := dig "status" "readyReplicas" 0 $running | int }}
{{- if eq .component "member" }}
{{- $hasMajority = gt (mul $ready 2) (dig "spec" "replicas" 0 $running | int) }}
{{- else if $ready }}
{{- $hasStores = true }}
{{- end }}
{{- end }}
{{- if and $hasMajority (or $recover.member $hasStores) }}
{{- fail "most members are ready, so there is nothing to recover: remove the values under `recover`" }}
{{- end }}

{{- /* Two removed members with their data could serve a second cluster. */}}
{{- $others := list }}
{{- range (lookup "v1" "PersistentVolumeClaim" $namespace "").items }}
{{- if regexMatch (print "^data-" $members "-[0-9]+$") .metadata.name }}
{{- $others = without (append $others .metadata.name) (print "data-" $pod) }}
{{- end }}
{{- end }}
{{- if and $isConfirmed $others }}
{{- fail (print "read the plan without recover.confirm first, and then delete the claims " (join " " $others)) }}
{{- end }}

{{- $createsScheduler := and $isConfirmed $recover.fromStore }}
{{- if $createsScheduler }}
# The first member finds this claim by its name. As a hook it outlasts the values.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $members }}-0
  labels: {{- include "kiva.labels" $ | nindent 4 }}
    app.kubernetes.io/component: member
  # The default policy would delete an existing claim.
  annotations: {helm.sh/hook: post-upgrade, helm.sh/hook-delete-policy: hook-failed}
spec: {{- include "kiva.claim" $.Values.members | nindent 2 }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $.Release.Name }}-recover
  labels: {{- include "kiva.labels" $ | nindent 4 }}
  # After the job of restart.yaml has seen the pods end.
  annotations: {helm.sh/hook: post-upgrade, helm.sh/hook-weight: "1"}
spec:
  backoffLimit: 0
  # A finished pod still keeps its claims from being deleted.
  ttlSecondsAfterFinished: 3600
  template:
    spec:
      {{- include "kiva.pod" $ | nindent 6 }}
      automountServiceAccountToken: false
      restartPolicy: Never
      # The volumes decide on the node.
      tolerations: {{ concat $.Values.members.tolerations $.Values.stores.tolerations | toJson }}
      volumes:
        - {name: tmp, emptyDir: {}}
        - {name: data, persistentVolumeClaim: {claimName: data-{{ $pod }}}}
        {{- if $createsScheduler }}
        - {name: new, persistentVolumeClaim: {claimName: data-{{ $members }}-0}}
        {{- end }}
        {{- include "kiva.tlsVolume" $ | nindent 8 }}
      containers:
        - name: recover
          image: {{ include "kiva.image" $ | quote }}
          {{- include "kiva.container" $ | nindent 10 }}
          args:
            - ctl
            - recover
            {{- if $recover.member }}
            - member
            - --data-dir=/var/lib/kiva/{{ eq $.Values.mode "etcd" | ternary "etcd" "scheduler" }}
            {{- else }}
            - scheduler
            - --from-store=/var/lib/kiva/store
            - --data-dir=/new/scheduler
            {{- end }}
            - {{ ternary "--yes" "--dry-run" $isConfirmed }}
            {{- range $recover.args }}
            - {{ quote . }}
            {{- end }}
          resources: {{ toJson $values.resources }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            - {name: data, mountPath: /var/lib/kiva}
            {{- if $createsScheduler }}
            - {name: new, mountPath: /new}
            {{- end }}
            {{- include "kiva.tlsMount" $ | nindent 12 }}
{{- end }}
