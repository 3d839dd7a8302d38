# Read when the cluster is created. In the pods' template, a change of `replicas` would restart them all.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "malachi.name" . }}-bootstrap
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "malachi.labels" . | nindent 4 }}
data:
  vnodes: {{ .Values.replicas | int | max 1 | quote }}
