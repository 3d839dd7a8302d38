{{- if (.Values.mirror).source -}}
{{- $name := include "malachi.name" . -}}
{{- $brokers := list -}}
{{- range until (int (min 3 .Values.replicas)) -}}
  {{- $brokers = append $brokers (printf "%s-%d.%s:4040" $name . (include "malachi.domain" $)) -}}
{{- end -}}
{{- /* The brokers' services and disruption budget must not select this pod. */ -}}
{{- $labels := dict "app.kubernetes.io/name" "malachi-mirror" "app.kubernetes.io/instance" .Release.Name -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-mirror
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "malachi.labels" . | nindent 4 }}
spec:
  # A second importer during a rollout is harmless.
  replicas: 1
  selector:
    matchLabels: {{ toJson $labels }}
  template:
    metadata:
      labels: {{ toJson $labels }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{ toJson . }}
      {{- end }}
      {{- range $key, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
      {{- with $value }}
      {{ $key }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      containers:
        - name: importer
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - import
            - kafka
            - {{ quote .Values.mirror.source }}
            - --follow
            - --json
            - --brokers={{ join "," $brokers }}
            - --no-direct-routing
            - --ca=/etc/malachi/tls/ca.crt
            - --user=admin
            {{- if .Values.mirror.secretName }}
            - --source-config=/etc/malachi/source/client.properties
            {{- end }}
            {{- range .Values.mirror.args }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: MALACHI_PASS
              valueFrom: { secretKeyRef: { name: {{ include "malachi.authSecret" . }}, key: admin-password } }
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{ toJson .Values.mirror.resources }}
          securityContext: {{- include "malachi.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - { name: tls, mountPath: /etc/malachi/tls, readOnly: true }
            {{- if .Values.mirror.secretName }}
            - { name: source, mountPath: /etc/malachi/source, readOnly: true }
            {{- end }}
      volumes:
        - name: tls
          secret:
            secretName: {{ include "malachi.tlsSecret" . }}
            items: [{ key: ca.crt, path: ca.crt }]
        {{- with .Values.mirror.secretName }}
        - name: source
          secret:
            secretName: {{ quote . }}
            defaultMode: 288 # 0440
        {{- end }}
{{- end }}
