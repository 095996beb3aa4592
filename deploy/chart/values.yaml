# docs/install.md describes the chart.

image:
  # Required: no image is published yet.
  repository: ""
  # The default is the version of the chart.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# These two are fixed at the installation.
members: 3
clusterDomain: cluster.local

# More flags of `folkmoot serve`, without the dashes.
settings:
  auto-compaction-retention: 24h

tls:
  # mutual: clients need a certificate. server: only members have one. none: no TLS for clients.
  # Members always use mutual TLS among themselves, with an authority of their own.
  clients: mutual
  # Creates the secrets that are missing. Set it to false with Argo CD or `helm template`: they cannot read existing
  # secrets, and would replace the authorities each time.
  generate: true
  # More DNS names in the certificate that members show to clients.
  hosts: []

storage:
  size: 8Gi
  # The default is the cluster's default class. Each write waits for this disk.
  className: ""

backup:
  # s3://bucket/prefix, or file:///var/backups/folkmoot with `claim`. Empty disables backups.
  to: ""
  interval: 1h
  keep: 24h,7d,4w
  # A secret with variables such as AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL.
  credentialsSecret: ""
  # A secret whose entry "key" encrypts the backups.
  keySecret: ""
  # A ReadWriteMany claim, which all members mount at /var/backups/folkmoot.
  claim: ""

# Arguments of `folkmoot snapshot restore`, which then fills the empty volumes of a new installation. Remove them once
# the members are ready: a restore refuses a volume with data, so a pod could not start again.
restore: []

monitoring:
  # A PodMonitor and a PrometheusRule for the Prometheus operator, with these labels.
  prometheus: false
  labels: {}
  # A ConfigMap for Grafana's sidecar.
  dashboard: false

# A member derives the size of its caches and its limits from the memory limit.
resources:
  requests: { cpu: 250m, memory: 1Gi }
  limits: { memory: 1Gi }

# false allows several members on one node, whose failure can then cost the quorum.
oneMemberPerNode: true
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
# For a workload identity with access to the bucket.
serviceAccountAnnotations: {}
# On OpenShift, set the three ids to null.
podSecurityContext:
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  runAsNonRoot: true
  seccompProfile: { type: RuntimeDefault }

# One agent on each node, for DNS, Consul's API and xDS.
agent:
  enabled: false
  # Required with agents: a secret whose entry "tokens" is the token file of the HTTP API.
  tokenSecret: ""
  # Networks whose DNS queries are answered.
  dnsAllow: [10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16]
  # More arguments of `folkmoot agent`.
  args: []
  resources:
    requests: { cpu: 20m, memory: 64Mi }
    limits: { memory: 512Mi }
  nodeSelector: {}
  tolerations: []
