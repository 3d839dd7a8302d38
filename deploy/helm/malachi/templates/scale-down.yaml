{{- /*
Before `replicas` falls, a hook drains and removes the nodes that go. An admission policy refuses every other way to
lower it. The hook reads the current count when it runs, because a rollback uses what an earlier revision rendered,
and Argo CD renders without the cluster.
*/ -}}
{{- $name := include "malachi.name" . -}}
{{- $hook := printf "%s-scale-down" $name -}}
{{- $replicas := int .Values.replicas -}}
{{- /* The defaults allow for `--reuse-values` from a chart without `scaleDown`. */ -}}
{{- $options := .Values.scaleDown | default dict -}}
{{- $timeout := dig "timeoutSeconds" 240 $options | int -}}
{{- $guard := dig "guard" true $options -}}
{{- /* Earlier images lack the hook's command, and must stay available for a rollback. */ -}}
{{- $hasHook := not (regexMatch "^v?0\\.[0-5]([^0-9]|$)" .Values.image.tag) -}}

{{- /* Where Helm can see that no pod goes, an upgrade need not wait for a job. */ -}}
{{- $events := "pre-upgrade,pre-rollback" -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
  {{- $members := dig "annotations" "malachi/replicas" "0" .metadata | int -}}
  {{- /* The policy refuses this too, but the failed upgrade would give it the lower count. */ -}}
  {{- if and $guard (eq (int .spec.replicas) 0) (lt $replicas $members) -}}
    {{- fail (printf "a stopped cluster cannot be drained; start all of its %d pods first" $members) -}}
  {{- else if le (int .spec.replicas) $replicas -}}
    {{- $events = "pre-rollback" -}}
  {{- else if and $guard (not $hasHook) -}}
    {{- fail "only an image of 0.6 or later can drain the pods that a lower `replicas` would stop" -}}
  {{- end -}}
{{- end -}}
{{- $annotations := dict "helm.sh/hook" $events "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" -}}

{{- if $hasHook }}
{{- $claims := list }}
{{- range untilStep $replicas (int (add $replicas 100)) 1 }}
  {{- $claims = append $claims (printf "data-%s-%d" $name .) }}
{{- end }}
{{- /* The brokers' services and disruption budget must not select the job's pod. */}}
{{- $labels := dict "app.kubernetes.io/name" "malachi-scale-down" "app.kubernetes.io/instance" .Release.Name }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $hook }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "malachi.labels" . | nindent 4 }}
  annotations: {{ toJson $annotations }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $hook }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "malachi.labels" . | nindent 4 }}
  annotations: {{ toJson $annotations }}
rules:
  - { apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ $name }}], verbs: [get, patch] }
  # Never the claim of a pod that stays.
  - { apiGroups: [""], resources: [persistentvolumeclaims], resourceNames: {{ toJson $claims }}, verbs: [delete] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $hook }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "malachi.labels" . | nindent 4 }}
  annotations: {{ toJson $annotations }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $hook }} }
subjects:
  - { kind: ServiceAccount, name: {{ $hook }}, namespace: {{ .Release.Namespace | quote }} }
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $hook }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "malachi.labels" . | nindent 4 }}
  annotations: {{- toYaml $annotations | nindent 4 }}
    helm.sh/hook-weight: "1"
    helm.sh/hook-output-log-policy: hook-succeeded,hook-failed
spec:
  backoffLimit: 0
  # A job that cannot start must not remove nodes long after Helm has given up.
  activeDeadlineSeconds: {{ add $timeout 50 }}
  template:
    metadata:
      labels: {{ toJson $labels }}
    spec:
      restartPolicy: Never
      serviceAccountName: {{ $hook }}
      {{- include "malachi.clientPod" . | nindent 6 }}
      containers:
        - name: scale-down
          image: {{ include "malachi.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - cluster
            - scale-down
            - {{ $name }}
            - --namespace={{ .Release.Namespace }}
            - --replicas={{ $replicas }}
            - --timeout={{ $timeout }}s
            - --service-account=/api
            - --yes
            {{- include "malachi.clientArgs" . | nindent 12 }}
          env: {{- include "malachi.clientEnv" . | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          resources: { requests: { cpu: 50m, memory: 64Mi }, limits: { memory: 256Mi } }
          securityContext: {{- include "malachi.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - { name: tls, mountPath: /etc/malachi/tls, readOnly: true }
            - { name: api, mountPath: /api, readOnly: true }
      volumes:
        {{- include "malachi.caVolume" . | nindent 8 }}
        {{- include "malachi.apiVolume" . | nindent 8 }}
{{- end }}

{{- if and $guard (semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version) }}
{{- $policy := printf "%s.%s.scale-down" $name .Release.Namespace }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $policy }}
  labels: {{- include "malachi.labels" . | nindent 4 }}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: { kubernetes.io/metadata.name: {{ .Release.Namespace | quote }} }
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [statefulsets, statefulsets/scale]
        resourceNames: [{{ $name }}]
  variables:
    # The scale subresource omits a count of 0.
    - { name: before, expression: "oldObject.?spec.?replicas.orValue(0)" }
    - { name: after, expression: "object.?spec.?replicas.orValue(0)" }
    - { name: drained, expression: "oldObject.metadata.?annotations[?'malachi/drained'].orValue('')" }
    # The scale subresource has no annotations either, so it gets the count of this revision.
    - name: members
      expression: "int(oldObject.metadata.?annotations[?'malachi/replicas'].orValue('{{ $replicas }}'))"
  validations:
    # Stopping all pods loses nothing. The hook's annotation counts for one generation, and one count.
    - expression: >-
        variables.after >= variables.before || variables.after == 0 ||
        variables.drained == string(oldObject.metadata.?generation.orValue(0)) + ':' + string(variables.after)
      message: >-
        the pods that would stop are not drained; lower the chart's `replicas` with `helm upgrade`, whose hook drains
        them. See "Scale down" in docs/operators/kubernetes.md
    - expression: variables.before != 0 || variables.after == 0 || variables.after >= variables.members
      messageExpression: >-
        'a stopped cluster cannot be drained; start all of its ' + string(variables.members) + ' pods first'
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $policy }}
  labels: {{- include "malachi.labels" . | nindent 4 }}
spec:
  policyName: {{ $policy }}
  validationActions: [Deny]
{{- end }}
