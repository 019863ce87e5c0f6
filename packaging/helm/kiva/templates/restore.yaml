{{- with (.Values.restore).from }}
{{- $isUrl := contains "://" . }}
{{- if $.Release.IsUpgrade }}
{{- fail "restore.from is only for `helm install`: remove it, or `--set restore.from=`" }}
{{- end }}
{{- if not (or $isUrl $.Values.backup.claim) }}
{{- fail "restore.from is a path on backup.claim: set that too" }}
{{- end }}

{{- if eq $.Values.mode "etcd" }}
{{- /* The member of servers.yaml reads the snapshot itself. */}}
{{- if or $isUrl $.Values.restore.args }}
{{- fail "the mode etcd restores a file on backup.claim, without restore.args" }}
{{- end }}
{{- if ne (int $.Values.members.replicas) 1 }}
{{- fail "restore with members.replicas=1, because the claim may attach to one node only, and then raise it" }}
{{- end }}
{{- range (lookup "v1" "PersistentVolumeClaim" $.Release.Namespace "").items }}
{{- if regexMatch (print "^data-" $.Release.Name "-member-[0-9]+$") .metadata.name }}
{{- fail (print "the data on " .metadata.name " would be served instead of the snapshot: delete the members' claims, or name the release differently") }}
{{- end }}
{{- end }}

{{- else }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $.Release.Name }}-restore
  labels: {{- include "kiva.labels" $ | nindent 4 }}
  # After the job of restart.yaml has seen all stores ready.
  annotations: {helm.sh/hook: post-install, helm.sh/hook-weight: "1"}
spec:
  backoffLimit: 0
  # A finished pod still keeps its claims from being deleted.
  ttlSecondsAfterFinished: 3600
  template:
    spec:
      {{- include "kiva.backupPod" $ | nindent 6 }}
      containers:
        - name: restore
          image: {{ include "kiva.image" $ | quote }}
          args:
            - ctl
            - {{ include "kiva.schedulers" $ }}
            - restore
            - {{ ternary . (print "/backups/" .) $isUrl | quote }}
            {{- if $.Values.backup.keySecret }}
            - --key-file=/etc/kiva/key/backup.key
            {{- end }}
            {{- range $.Values.restore.args }}
            - {{ quote . }}
            {{- end }}
          {{- include "kiva.backup" $ | nindent 10 }}
{{- end }}
{{- end }}
