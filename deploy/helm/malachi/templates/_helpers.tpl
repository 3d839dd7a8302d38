{{/* A pod's revision label adds 11 characters to the name, and may have 63. */}}
{{- define "malachi.name" -}}
{{- $name := ternary .Release.Name (printf "%s-malachi" .Release.Name) (contains "malachi" .Release.Name) -}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,49}$" $name) -}}
{{- fail (printf "the name %s must start with a letter, and have no dots and at most 50 characters" $name) -}}
{{- end -}}
{{ $name }}
{{- end }}

{{/* The DNS domain of the pods. */}}
{{- define "malachi.domain" -}}
{{ include "malachi.name" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "malachi.authSecret" -}}
{{ .Values.auth.secretName | default (printf "%s-auth" (include "malachi.name" .)) }}
{{- end }}

{{- define "malachi.tlsSecret" -}}
{{ .Values.tls.secretName | default (printf "%s-tls" (include "malachi.name" .)) }}
{{- end }}

{{- define "malachi.selector" -}}
app.kubernetes.io/name: malachi
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "malachi.labels" -}}
{{ include "malachi.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version | replace "+" "_" }}
{{- end }}

{{- define "malachi.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: { drop: [ALL] }
{{- end }}

{{- define "malachi.image" -}}
"{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
{{- end }}

{{/* Credentials for the API server, for the containers that mount them. */}}
{{- define "malachi.apiVolume" -}}
- name: api
  projected:
    sources:
      - serviceAccountToken: { path: token, expirationSeconds: 600 }
      - configMap: { name: kube-root-ca.crt }
{{- end }}

{{/* The next four are parts of a pod that runs the CLI as `admin`. */}}
{{- define "malachi.clientPod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- range $key, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
{{- with $value }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{- define "malachi.clientArgs" -}}
{{- $brokers := list -}}
{{- range until (int (min 3 .Values.replicas)) -}}
  {{- $brokers = append $brokers (printf "%s-%d.%s:4040" (include "malachi.name" $) . (include "malachi.domain" $)) -}}
{{- end -}}
- --brokers={{ join "," $brokers }}
- --no-direct-routing
- --ca=/etc/malachi/tls/ca.crt
- --user=admin
{{- end }}

{{- define "malachi.clientEnv" -}}
- name: MALACHI_PASS
  valueFrom: { secretKeyRef: { name: {{ include "malachi.authSecret" . }}, key: admin-password } }
{{- end }}

{{- define "malachi.caVolume" -}}
- name: tls
  secret:
    secretName: {{ include "malachi.tlsSecret" . }}
    items: [{ key: ca.crt, path: ca.crt }]
{{- end }}

{{/* A setting as an environment variable's value. toJson keeps large numbers out of exponent notation. */}}
{{- define "malachi.value" -}}
{{- if kindIs "map" . -}}
  {{- $pairs := list -}}
  {{- range $key, $value := . -}}
    {{- $pairs = append $pairs (printf "%s=%s" $key (include "malachi.value" $value)) -}}
  {{- end -}}
  {{- join "," $pairs -}}
{{- else if kindIs "slice" . -}}
  {{- join "," . -}}
{{- else -}}
  {{- ternary . (toJson .) (kindIs "string" .) -}}
{{- end -}}
{{- end }}

{{/* The node attributes other than the zone. */}}
{{- define "malachi.attributes" -}}
host=$(KUBE_NODE){{ with .Values.settings.node_attributes }},{{ include "malachi.value" . }}{{ end }}
{{- end }}

{{/* The broker's environment. Kubernetes expands $(NAME) only from earlier entries. */}}
{{- define "malachi.env" -}}
{{- $name := include "malachi.name" . -}}
{{- $domain := include "malachi.domain" . -}}
{{- $address := printf "$(POD_NAME).%s" $domain -}}

{{- /* At most three seeds, so that scaling beyond three restarts no pod. */ -}}
{{- $seeds := list -}}
{{- range until (int (min 3 .Values.replicas)) -}}
  {{- $seeds = append $seeds (printf "%s-%d@%s-%d.%s" $name . $name . $domain) -}}
{{- end -}}

{{- $fixed := dict "config_env" "prod" "node_name" "$(POD_NAME)" "peer_address" $address "seed_nodes" $seeds
    "tcp_port" 4040 "dashboard_port" 4041 "peer_port" 4043 "peer_tls_cacertfile" "/etc/malachi/tls/ca.crt"
    "log_data_dir" "/var/lib/malachi/log" "raft_data_dir" "/var/lib/malachi/raft" -}}
{{- range compact (list "tls" "peer_tls" (ternary "http_tls" "" .Values.tls.http)) -}}
  {{- $_ := set $fixed (printf "%s_certfile" .) "/etc/malachi/tls/tls.crt" -}}
  {{- $_ := set $fixed (printf "%s_keyfile" .) "/etc/malachi/tls/tls.key" -}}
{{- end -}}
{{- if not .Values.tls.http -}}
  {{- $_ := set $fixed "http_tls_proxy" true -}}
{{- end -}}
{{- with .Values.external.domain -}}
  {{- $_ := set $fixed "advertised_address" (printf "$(POD_NAME).%s:4040" .) -}}
{{- end -}}
{{- /* Both ports are always open, so that adding external.domain changes nothing for the clients inside. */ -}}
{{- $_ := set $fixed "kafka_port" (ternary 9094 0 .Values.kafka.enabled) -}}
{{- if .Values.kafka.enabled -}}
  {{- $_ := set $fixed "kafka_internal_port" 9092 -}}
{{- end -}}
{{- if .Values.zones.enabled -}}
  {{- $_ := set $fixed "config_file" "/etc/malachi/zone/malachi.toml" -}}
{{- else -}}
  {{- $_ := set $fixed "node_attributes" (include "malachi.attributes" .) -}}
{{- end -}}
{{- $secrets := dict "admin_pass" "admin-password" "cluster_secret" "cluster-secret"
    "metrics_token" "metrics-token" -}}

{{- /* For the CLI, under `kubectl exec`. */ -}}
{{- $_ := merge $fixed (dict "host" $address "user" "admin") -}}
{{- $_ := set $secrets "pass" "admin-password" -}}

{{- $settings := merge (dict "spread_by" (ternary "zone" "host" .Values.zones.enabled)) $fixed -}}
{{- range $key, $value := omit .Values.settings "node_attributes" -}}
  {{- if or (hasKey $fixed $key) (hasKey $secrets $key) (eq $key "console_port") -}}
    {{- fail (printf "settings.%s is managed by the chart" $key) -}}
  {{- else if not (kindIs "invalid" $value) -}}
    {{- $_ := set $settings $key $value -}}
  {{- end -}}
{{- end -}}

- name: POD_NAME
  valueFrom: { fieldRef: { fieldPath: metadata.name } }
- name: KUBE_NODE
  valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
{{- range $key, $value := $settings }}
- name: MALACHI_{{ upper $key }}
  value: {{ include "malachi.value" $value | quote }}
{{- end }}
{{- if not (or (hasKey $settings "initial_vnodes") (hasKey $settings "log_vnodes")) }}
- name: MALACHI_INITIAL_VNODES
  valueFrom: { configMapKeyRef: { name: {{ $name }}-bootstrap, key: vnodes } }
{{- end }}
{{- range $key, $value := $secrets }}
- name: MALACHI_{{ upper $key }}
  valueFrom: { secretKeyRef: { name: {{ include "malachi.authSecret" $ }}, key: {{ $value }} } }
{{- end }}
{{- /* The parentheses allow for `--reuse-values` from a chart without `tier`. */ -}}
{{- range $key, $value := dict "AWS_REGION" (.Values.tier).region "AWS_ENDPOINT_URL" (.Values.tier).endpoint }}
{{- with $value }}
- name: {{ $key }}
  value: {{ quote . }}
{{- end }}
{{- end }}
{{- with .Values.extraEnv }}
{{ toYaml . }}
{{- end }}
{{- end }}
