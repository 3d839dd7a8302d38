apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "malachi.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "malachi.labels" . | nindent 4 }}
spec:
  # At any cluster size, two pods can be the majority of some segment's replicas.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "malachi.selector" . | nindent 6 }}
