{{- $name := include "malachi.name" . -}}
{{- if .Values.monitoring.serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "malachi.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels: {{- include "malachi.selector" . | nindent 6 }}
      app.kubernetes.io/component: headless
  endpoints:
    - port: dashboard
      interval: 15s
      authorization:
        credentials: { name: {{ include "malachi.authSecret" . }}, key: metrics-token }
      {{- if .Values.tls.http }}
      scheme: https
      tlsConfig:
        # Prometheus dials IP addresses. All pods share one certificate.
        serverName: {{ $name }}-0.{{ include "malachi.domain" . }}
        ca:
          secret: { name: {{ include "malachi.tlsSecret" . }}, key: ca.crt }
      {{- end }}
      relabelings:
        # The rules and the dashboard treat a job as one cluster.
        - { action: replace, targetLabel: job, replacement: malachi/{{ .Release.Namespace }}/{{ $name }} }
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
{{- end }}
{{- if .Values.monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "malachi.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec: {{- .Files.Get "alerts.yml" | replace `job="malachi"` `job=~"malachi/.+"` | nindent 2 }}
{{- end }}
