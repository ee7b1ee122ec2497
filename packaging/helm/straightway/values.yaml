# The guide is docs/guides/kubernetes.md.

# 1 for a single node, or at least 3 for a cluster. Read the guide before you change it in a running release.
replicaCount: 1
# With Argo CD or `helm template`, set this while you raise replicaCount from 1. `helm upgrade` finds that out by itself.
growFromOne: false

image:
  # No image is published. Build one with `cargo xtask dist --only image`, and copy it to your registry (packaging/docker/README.md).
  repository: straightway
  # The default is the chart's appVersion. TAG@sha256:DIGEST pins the image.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

nameOverride: ""
fullnameOverride: ""

# The keys of straightway.toml (docs/reference/settings.md). `route` and `token` are lists of maps.
# The chart itself sets the listeners, the paths of the data, the admin token, TLS, the members and drain_timeout.
# This becomes an annotation of the pods, so put credentials into secretMounts or env.
config:
  mirror: [huggingface, docker]

# Models, images and packages to fetch and keep. Each is a name as for `straightway warm`, or a map with `name` and any of
# `include`, `exclude`, `platform` (lists) and `withNeeded`. Removing an entry does not release it.
models: []

# A Job that refuses an upgrade or a rollback with wrong settings, a missing image or Secret, or too few pods for the members.
check:
  enabled: true
  # For Argo CD: run it before each sync. The Secrets must exist by then.
  everySync: false

auth:
  # A Secret with the keys `token` (the admin token) and, for a cluster, `cluster-secret` (at least 32 characters).
  # Without it, Helm generates both once. Set it with Argo CD or `helm template`, which would generate new ones each time.
  existingSecret: ""

tls:
  # A Secret with `tls.crt` and `tls.key`. The Service then speaks only HTTPS. The certificate need not name the pods.
  existingSecret: ""

# Names of further Secrets. `config` can refer to their keys as /etc/straightway/secrets/NAME/KEY.
secretMounts: []

# Kubernetes refuses changes of these values in an existing StatefulSet. The guide shows how to enlarge the volumes.
persistence:
  # With false, a single node uses an emptyDir and loses its content with its pod.
  enabled: true
  # For each pod, in whole Gi or Ti. The cache takes 85 % of it less 512 MiB, unless config.size is set.
  size: 100Gi
  # Choose block storage or a local disk. Empty means the default class.
  storageClass: ""

# The node fills most of its memory limit with large objects, so leave the request at its default, which is the limit.
resources:
  requests:
    cpu: 500m
  limits:
    memory: 2Gi

# For the containers of `check`, `models` and `containerd`. The default requests 10m and 32Mi, with limits of 1 CPU and 512Mi.
scriptResources: {}

service:
  type: ClusterIP
  port: 8080
  # The port of the read-only S3 listener for model loaders, such as 8085. With 0, there is none.
  # Clients outside Kubernetes need externalTrafficPolicy: Local, because a commit is pinned for each address.
  s3Port: 0
  # A fixed address, for machines that cannot resolve the Service's name.
  clusterIP: ""
  # With 0, Kubernetes chooses one for the types that need it.
  nodePort: 0
  externalTrafficPolicy: ""
  loadBalancerSourceRanges: []
  annotations: {}

ingress:
  enabled: false
  host: ""
  className: ""
  # A Secret with the certificate for that host. Set config.trust_proxy with it, or links lead all clients through the Ingress.
  tlsSecret: ""
  annotations: {}

# Closes the members' ports to other pods. Outgoing traffic stays open.
networkPolicy:
  enabled: false
  # Who may download and who may read the metrics, each as the `from` of a rule. An empty list allows all.
  clients: []
  monitoring: []

# A DaemonSet that makes containerd ask the mirror first, and undoes that when it stops. It runs as root, with a hostPath.
containerd:
  enabled: false
  # The config_path of containerd's settings.
  configPath: /etc/containerd/certs.d
  # For containerd before 1.7, which has no default for all registries.
  registries: [docker.io]
  # How the machines reach the mirror. The default is the Service's address.
  url: ""
  # With TLS, the certificate of the authority as PEM, unless the machines trust it.
  ca: ""
  nodeSelector: {}
  tolerations:
    - operator: Exists

# The members' DNS names end with this domain.
clusterDomain: cluster.local

# Needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

# The alerts of docs/alerts.yml. They cover all releases that a Prometheus scrapes, so enable them in one.
prometheusRule:
  enabled: false
  labels: {}

# docs/grafana.json as a ConfigMap for Grafana's sidecar.
grafanaDashboard:
  enabled: false
  # The default is grafana_dashboard: "1".
  labels: {}
  annotations: {}

# Lets a drain evict one member at a time. A single node gets no budget.
podDisruptionBudget:
  enabled: true

# Running downloads get this time less 15 seconds to finish. Longer ones end with an error.
terminationGracePeriodSeconds: 60

startupProbe:
  httpGet: {path: /health/live, port: monitor}
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 300
livenessProbe:
  httpGet: {path: /health/live, port: monitor}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: /health/ready, port: monitor}
  periodSeconds: 3
  timeoutSeconds: 3
  failureThreshold: 3

# These two meet the Pod Security Standard "restricted".
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

serviceAccount:
  # An existing account. The node does not use the Kubernetes API, and gets no token for it.
  name: ""

podAnnotations: {}
podLabels: {}
env: []
volumes: []
volumeMounts: []

priorityClassName: ""
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
# Unless this has a podAntiAffinity, the pods prefer different machines.
affinity: {}
