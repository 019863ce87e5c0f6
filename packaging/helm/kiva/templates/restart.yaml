{{- /* Job that restarts the outdated pods after an upgrade, in the order of docs/upgrade.md. */}}
{{- $name := print .Release.Name "-restart" }}
{{- $sets := list }}
{{- $stopped := list }}
{{- $pods := list }}
{{- range $set := include "kiva.sets" . | fromYamlArray }}
{{- $sets = append $sets $set.name }}
{{- if $set.isStopped }}{{ $stopped = append $stopped $set.name }}{{ end }}
{{- range until (int $set.replicas) }}{{ $pods = append $pods (print $set.name "-" .) }}{{ end }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "kiva.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels: {{- include "kiva.labels" . | nindent 4 }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: {{ toJson $sets }}, verbs: [get]}
  {{- /* An empty list of names would mean all pods. */}}
  {{- with $pods }}
  - {apiGroups: [""], resources: [pods], resourceNames: {{ toJson . }}, verbs: [get, delete]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels: {{- include "kiva.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}]

{{- /* A recovery waits only for its pods to stop, and a restore for all to be ready. */}}
{{- $order := $stopped | default $sets }}
{{- $forward := "post-upgrade" }}
{{- if .Values.waitForPods }}{{ $forward = "post-install,post-upgrade" }}{{ end }}
{{- if (.Values.restore).from }}{{ $forward = "post-install" }}{{ end }}
{{- /* Argo CD would run Helm's hook only once all pods are ready, so never for a broken one. */}}
{{- $jobs := list (dict "helm" $forward "argo" "Sync" "order" $order) }}
{{- /* Only an API server lists kinds. So `helm template`, which has no rollback, gives one job. */}}
{{- if .Capabilities.APIVersions.Has "batch/v1/Job" }}
{{- $jobs = prepend $jobs (dict "helm" "post-rollback" "argo" "Skip" "order" (reverse $order)) }}
{{- end }}
{{- range $job := $jobs }}
---
apiVersion: batch/v1
kind: Job
metadata:
  # One name for both orders, so that each job ends an earlier one that still runs.
  name: {{ $name }}
  labels: {{- include "kiva.labels" $ | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $job.helm }}
    argocd.argoproj.io/hook: {{ $job.argo }}
spec:
  backoffLimit: 0
  template:
    spec:
      {{- include "kiva.pod" $ | nindent 6 }}
      serviceAccountName: {{ $name }}
      restartPolicy: Never
      nodeSelector: {{ toJson $.Values.members.nodeSelector }}
      tolerations: {{ toJson $.Values.members.tolerations }}
      volumes: {{- include "kiva.tlsVolume" $ | nindent 8 }}
      containers:
        - name: restart
          image: {{ include "kiva.image" $ | quote }}
          {{- include "kiva.container" $ | nindent 10 }}
          args:
            - ctl
            - {{ include "kiva.schedulers" $ }}
            - upgrade
            - pods
            - --wait={{ $.Values.restartTimeoutSeconds | default 900 }}
            {{- if eq $.Values.mode "etcd" }}
            - --add-members
            {{- end }}
            {{- toYaml $job.order | nindent 12 }}
          resources: {requests: {cpu: 50m}, limits: {memory: 512Mi}}
          volumeMounts: {{- include "kiva.tlsMount" $ | nindent 12 }}
{{- end }}
