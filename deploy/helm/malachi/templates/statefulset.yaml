{{- $name := include "malachi.name" . -}}
{{- $scheme := ternary "HTTPS" "HTTP" .Values.tls.http -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "malachi.labels" . | nindent 4 }}
  annotations:
    # The guard against a scale-down needs the count also while the cluster is stopped.
    malachi/replicas: "{{ int .Values.replicas }}"
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-headless
  # No pod is ready without a quorum, so starting them in order would never get past the first.
  podManagementPolicy: Parallel
  updateStrategy:
    type: {{ .Values.updateStrategy }}
  selector:
    matchLabels: {{- include "malachi.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "malachi.selector" . | nindent 8 }}
      annotations:
        kubectl.kubernetes.io/default-container: malachi
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: false
      # A service called malachi-console would otherwise set MALACHI_CONSOLE_PORT.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{ toJson . }}
      {{- end }}
      {{- range $key, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
      {{- with $value }}
      {{ $key }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      {{- if .Values.onePodPerNode }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "malachi.selector" . | nindent 18 }}
      {{- end }}
      {{- if .Values.zones.enabled }}
      topologySpreadConstraints:
        - topologyKey: {{ .Values.zones.label }}
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.zones.whenUnsatisfiable }}
          labelSelector:
            matchLabels: {{- include "malachi.selector" . | nindent 14 }}
      initContainers:
        - name: zone
          image: {{ .Values.zones.image | quote }}
          command:
            - sh
            - -c
            - | {{- .Files.Get "zone.sh" | trim | nindent 14 }}
          env:
            - name: KUBE_NODE
              valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
            - name: ZONE_LABEL
              value: {{ .Values.zones.label | quote }}
            - name: ATTRIBUTES
              value: {{ include "malachi.attributes" . | quote }}
          # The same as the broker's, which costs nothing and keeps the pod's quality of service class.
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext: {{- include "malachi.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - { name: zone, mountPath: /etc/malachi/zone }
            - { name: api, mountPath: /api, readOnly: true }
      {{- end }}
      containers:
        - name: malachi
          image: {{ include "malachi.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [server]
          env: {{- include "malachi.env" . | nindent 12 }}
          {{- with (.Values.tier).secretName }}
          envFrom:
            - secretRef: { name: {{ quote . }} }
          {{- end }}
          ports:
            - { name: client, containerPort: 4040 }
            - { name: dashboard, containerPort: 4041 }
            - { name: console, containerPort: 4042 }
            - { name: peer, containerPort: 4043 }
            {{- if .Values.kafka.enabled }}
            - { name: kafka, containerPort: 9092 }
            - { name: kafka-external, containerPort: 9094 }
            {{- end }}
          # Not /ready: restarting a node does not bring back its quorum.
          startupProbe:
            httpGet: { path: /health, port: dashboard, scheme: {{ $scheme }} }
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: { path: /health, port: dashboard, scheme: {{ $scheme }} }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /ready, port: dashboard, scheme: {{ $scheme }} }
            periodSeconds: 5
            timeoutSeconds: 5
            # Cluster DNS may give out the pod's previous address for this long. If the next pod stopped meanwhile,
            # clients and peers could reach neither.
            initialDelaySeconds: 30
            # Gives a restarted node time to catch up before a rollout or an eviction stops the next one.
            successThreshold: 3
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext: {{- include "malachi.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/malachi }
            - { name: tls, mountPath: /etc/malachi/tls, readOnly: true }
            {{- if .Values.zones.enabled }}
            - { name: zone, mountPath: /etc/malachi/zone, readOnly: true }
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: tls
          secret:
            secretName: {{ include "malachi.tlsSecret" . }}
            defaultMode: 288 # 0440
        {{- if .Values.zones.enabled }}
        - name: zone
          emptyDir: {}
        # Only the init container gets credentials for the API server.
        {{- include "malachi.apiVolume" . | nindent 8 }}
        {{- end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
