{{- define "kiva.backupPod" }}
{{- include "kiva.pod" . }}
automountServiceAccountToken: false
restartPolicy: Never
volumes:
  {{- include "kiva.tlsVolume" . | nindent 2 }}
  {{- with .Values.backup.keySecret }}
  - {name: key, secret: {secretName: {{ quote . }}, defaultMode: 288}}
  {{- end }}
  {{- with .Values.backup.claim }}
  - {name: backups, persistentVolumeClaim: {claimName: {{ quote . }}}}
  {{- end }}
{{- end }}

{{- define "kiva.backup" }}
{{- include "kiva.container" . }}
{{- with .Values.backup.envSecret }}
envFrom: [{secretRef: {name: {{ quote . }}}}]
{{- end }}
resources: {{ toJson .Values.backup.resources }}
volumeMounts:
  {{- include "kiva.tlsMount" . | nindent 2 }}
  {{- if .Values.backup.keySecret }}
  - {name: key, mountPath: /etc/kiva/key, readOnly: true}
  {{- end }}
  {{- if .Values.backup.claim }}
  - {name: backups, mountPath: /backups}
  {{- end }}
{{- end }}

{{- $backup := .Values.backup }}
{{- if $backup.schedule }}
{{- if eq (empty $backup.claim) (empty $backup.url) }}
{{- fail "set either backup.claim or backup.url" }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .Release.Name }}-backup
  labels: {{- include "kiva.labels" . | nindent 4 }}
spec:
  schedule: {{ quote $backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      template:
        spec:
          {{- include "kiva.backupPod" . | nindent 10 }}
          {{- if eq .Values.mode "etcd" }}
          {{- if or $backup.url $backup.keySecret }}
          {{- fail "the mode etcd saves plain snapshots to backup.claim" }}
          {{- end }}
          containers:
            - name: snapshot
              image: {{ required "set backup.etcdctlImage" $backup.etcdctlImage | quote }}
              command: [etcdctl, snapshot, save, "/backups/$(POD).db"]
              args:
                - --endpoints={{ include "kiva.scheme" . }}://{{ .Release.Name }}.{{ .Release.Namespace }}.svc:2379
                {{- if .Values.tlsSecret }}
                - --cacert=$(KIVA_CA_PATH)
                - --cert=$(KIVA_CERT_PATH)
                - --key=$(KIVA_KEY_PATH)
                {{- end }}
              {{- include "kiva.backup" . | nindent 14 }}
          {{- else }}
          {{- $location := $backup.url | default (print "/backups/" .Release.Name) }}
          {{- $key := empty $backup.keySecret | ternary list (list "--key-file=/etc/kiva/key/backup.key") }}
          # Old backups expire only after the new one was read back.
          initContainers:
            {{- range list (list "create" "--resume" (include "kiva.schedulers" .)) (list "verify" "--series=latest") }}
            - name: {{ first . }}
              image: {{ include "kiva.image" $ | quote }}
              args: {{ concat (list "ctl" "backup") . $key (list $location) | toJson }}
              {{- include "kiva.backup" $ | nindent 14 }}
            {{- end }}
          containers:
            - name: expire
              image: {{ include "kiva.image" . | quote }}
              args: [ctl, backup, expire, --keep, {{ quote $backup.keep }}, {{ quote $location }}]
              {{- include "kiva.backup" . | nindent 14 }}
          {{- end }}
{{- end }}
