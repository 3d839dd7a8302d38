# See docs/operators/kubernetes.md.

# New pods get their share of the records and the metadata by themselves. If you lower this, a hook first drains and
# removes the last nodes, and deletes their volume claims. If it cannot, no pod stops.
replicas: 3

scaleDown:
  # How long the hook waits for the drains. Keep Helm's --timeout, 5m by default, a minute above it.
  timeoutSeconds: 240
  # Refuses a lower count that bypasses the hook, as `kubectl scale` does. This creates a ValidatingAdmissionPolicy,
  # which is cluster-wide, on Kubernetes 1.30 or later.
  guard: true

image:
  repository: malachi
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # As in a pod: [{name: registry}]
  pullSecrets: []

auth:
  # An existing secret with admin-password, cluster-secret and metrics-token. Defaults to NAME-auth.
  secretName: ""

tls:
  # An existing secret with tls.crt, tls.key and ca.crt. Defaults to NAME-tls.
  secretName: ""
  # Also serves the console and the metrics over TLS. Turn it off only behind a proxy or mesh that ends TLS.
  # Clients and peers always use it.
  http: true

# Broker settings, named as in malachi.toml, such as `retention_max_age_ms: 7d`. A change restarts the pods.
settings:
  log_format: json
  # Users other than administrators need a grant for each topic, consumer group and transactional id.
  acl_strict: true
  group_acl_strict: true

# More variables, volumes and mounts for the broker's container, as in a pod.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# Kubernetes does not allow changing these after the installation.
storage:
  size: 100Gi
  # Defaults to the cluster's default class.
  className: ""

# Access to a bucket, which `malachi tier enable` then turns on. Its periods go under `settings`.
tier:
  # An existing secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  secretName: ""
  # Or a role for the pods, such as eks.amazonaws.com/role-arn.
  serviceAccountAnnotations: {}
  region: ""
  # The URL of a store other than AWS.
  endpoint: ""

# The broker sizes its caches and buffers from the memory limit.
resources:
  requests: { cpu: "1", memory: 2Gi }
  limits: { memory: 2Gi }

zones:
  # Copies a label of the pod's Kubernetes node to the attribute `zone`, and spreads replicas by it. This
  # creates a ClusterRole that can get nodes. Without it, replicas are spread by the attribute `host`.
  # A Kafka consumer whose `client.rack` is a value of the label reads from that zone.
  enabled: true
  label: topology.kubernetes.io/zone
  # DoNotSchedule enforces an even spread of pods, but never uses a node without the label.
  whenUnsatisfiable: ScheduleAnyway
  # Runs the lookup. Any image with sh, sed and curl will do.
  image: docker.io/curlimages/curl:8.15.0

# Two brokers on one machine fail together. Turn this off only to try the chart on a small cluster.
onePodPerNode: true

kafka:
  # Serves Kafka clients: on port 9092 those inside Kubernetes, and on 9094 those that use external.domain.
  # For clients without a login, see "Anonymous clients" in docs/operators/authentication.md.
  enabled: true

# The bootstrap service, for the client and Kafka ports only.
service:
  type: ClusterIP
  annotations: {}

external:
  # Gives each pod a load balancer, and makes it advertise POD.DOMAIN, with the ports 4040 and 9094.
  domain: ""
  annotations: {}
  # The networks that may connect to any of the chart's load balancers. Empty allows all.
  sourceRanges: []

# Makes this cluster a standby of another one. See docs/operators/standby.md.
mirror:
  # The source's Kafka bootstrap servers, separated by commas. Empty runs no importer.
  source: ""
  # An existing secret with client.properties for the source, and the files that it names. It is mounted at
  # /etc/malachi/source.
  secretName: ""
  # More arguments of `malachi import kafka`, such as ["--topics", "orders.*"].
  args: []
  resources:
    requests: { cpu: 250m, memory: 256Mi }
    limits: { memory: 1Gi }

# These need the Prometheus Operator.
monitoring:
  serviceMonitor: false
  # The rules cover every release, so enable them for one release per Prometheus.
  rules: false
  # The labels by which your Prometheus selects both.
  labels: {}

# With OnDelete, you restart each pod yourself.
updateStrategy: RollingUpdate
terminationGracePeriodSeconds: 30
clusterDomain: cluster.local
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  # Otherwise every start walks all segment files.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
