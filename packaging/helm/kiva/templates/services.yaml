# Names of the servers, which have to find each other before any of them is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-peers
  labels: {{- include "kiva.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "kiva.labels" . | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "kiva.labels" . | nindent 4 }}
spec:
  ports: [{name: client, port: 2379}]
  selector: {{- include "kiva.labels" . | nindent 4 }}
    app.kubernetes.io/component: member
