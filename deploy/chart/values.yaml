# docs/guides/chart.md describes the chart. Its values are experimental and may change in any release.

image:
  # Required. The published chart sets it to the published image.
  repository: ""
  # The default is the version of the chart.
  tag: ""
  # sha256:..., which takes the place of the tag.
  digest: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# 1, 3, 5 or 7. Change it with `helm upgrade`, never with `kubectl scale`. Shrinking deletes the surplus volumes.
replicas: 3
# Fixed at the installation.
clusterDomain: cluster.local

# Creates the certificates and passwords that are missing. Set it to false with Argo CD or `helm template`: they cannot
# read existing secrets, and would replace them each time.
generateSecrets: true

auth:
  # Members create the users root and agent, and enable authentication, before they accept a client.
  enabled: true
  # Pods log in as the user k8s, with a projected token of their service account as the password.
  serviceAccounts:
    enabled: false
    # The field "issuer" of `kubectl get --raw /.well-known/openid-configuration`. Managed clusters have their own.
    # The default is that of kubeadm: https://kubernetes.default.svc.CLUSTER_DOMAIN.
    issuer: ""
    # Give each installation its own, so that one cannot use the tokens that it receives at another.
    audience: folkmoot
    # For example: [{ claims: { sub: "system:serviceaccount:shop:*" }, roles: [shop] }]
    rules: []
    # Most service accounts with the same roles that can be logged in at once.
    maxUsers: 1000
    # The agents log in this way, too. The chart adds their rule.
    agent: true
  # More issuers, as in the examples of docs/guides/providers.md. Mount the files that they name with extraVolumes.
  issuers: []

# Each member writes an audit log to its volume, which takes up to 1.3 GiB. The default is true, except without
# generateSecrets and for an installation that began without it.
auditLog: null

# More flags of `folkmoot serve`, without the dashes.
settings:
  auto-compaction-retention: 24h

tls:
  # server: only members have a certificate. mutual: clients need one, too. none: no TLS for clients.
  # The default is server. It is mutual without auth.enabled, without generateSecrets, and for an installation that began
  # with that default.
  # Members always use mutual TLS among themselves, with an authority of their own.
  clients: ""
  # More DNS names and IP addresses in the certificate that members show to clients.
  hosts: []
  # Certificate revocation lists in PEM, for `clients: mutual`: see docs/guides/chart.md#revoke-a-certificate.
  crl: ""

# The service for clients.
service:
  type: ClusterIP
  annotations: {}
  loadBalancerSourceRanges: []

# Only members reach the peer port. The lists have the form of `from` in a NetworkPolicy; an empty one admits only
# the pods of this chart.
networkPolicy:
  enabled: true
  # All pods of this namespace. Clients behind a load balancer need an ipBlock.
  clients: [{ podSelector: {} }]
  # All pods of all namespaces.
  metrics: [{ namespaceSelector: {} }]
  # The same, because the cluster's DNS forwards queries to the agents from its own namespace.
  agents: [{ namespaceSelector: {} }]

storage:
  # A change needs the steps in docs/guides/chart.md#larger-volumes.
  size: 8Gi
  # The default is the cluster's default class. Each write waits for this disk.
  className: ""

backup:
  # s3://bucket/prefix, or file:///var/backups/folkmoot with `claim`. A new installation needs one, or `none`.
  to: ""
  interval: 1h
  keep: 24h,7d,4w
  # A secret with variables such as AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL.
  credentialsSecret: ""
  # A secret whose entry "key" encrypts the backups.
  keySecret: ""
  # A ReadWriteMany claim, which all members mount at /var/backups/folkmoot.
  claim: ""
  # If all volumes are empty and backups exist, the members wait. With this value they restore the newest backup.
  restoreIfEmpty: false
  # With the name from their log field `abandon`, they start without data instead. Both values may stay set.
  abandonHistory: ""

# Arguments of `folkmoot import`, which fills empty volumes from etcd: see docs/guides/chart.md#move-in-from-etcd.
importArgs: []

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
# These values are for the members. `affinity` adds to the rule above.
affinity: {}
# The default spreads the members over zones where possible.
topologySpreadConstraints: []
podLabels: {}
podAnnotations: {}
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []
# For a workload identity with access to the bucket.
serviceAccountAnnotations: {}

# For all pods but the agents.
nodeSelector: {}
tolerations: []

# For all objects and pods.
commonLabels: {}
commonAnnotations: {}
priorityClassName: ""
# On OpenShift, set the three ids to null.
podSecurityContext:
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  runAsNonRoot: true
  seccompProfile: { type: RuntimeDefault }

# The pod that replaces outdated members, and the job that changes their number.
rollout:
  # Time for which all members must serve before the next one stops. It must cover the cache of the cluster's DNS.
  minReadySeconds: 30
  affinity: {}
  podLabels: {}
  podAnnotations: {}
  resources:
    requests: { cpu: 10m, memory: 32Mi }
    limits: { memory: 256Mi }

# One agent on each node, for DNS, Consul's API and xDS.
agent:
  enabled: false
  # Required with agents: a secret whose entry "tokens" is the token file of the HTTP API.
  tokenSecret: ""
  # The environment that agents serve, such as prod. The default is none.
  environment: ""
  # Namespaces of the registry that agents export. The user agent may read only these.
  namespaces: [default]
  # Lets that user also register instances, in the first namespace.
  register: false
  # Networks whose DNS queries are answered.
  dnsAllow: [10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16, "fc00::/7"]
  # More arguments of `folkmoot agent`.
  args: []
  resources:
    requests: { cpu: 20m, memory: 64Mi }
    limits: { memory: 512Mi }
  nodeSelector: {}
  tolerations: []
  affinity: {}
  podLabels: {}
  podAnnotations: {}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []

# Experimental: see docs/guides/kubernetes-link.md. Remove a link as it describes before you change what it links.
links:
  # Copies the pods of Services into the registry.
  fromKubernetes:
    enabled: false
    # Required: the Kubernetes namespace to read.
    kubernetesNamespace: ""
    # The environment that gets the copies. The default is none.
    environment: ""
    # The namespace of the registry that gets the copies.
    namespace: default
    # The default is all Services with the label folkmoot.io/export=true.
    services: []
    # More arguments of `folkmoot link`.
    args: []
  # Publishes services of the registry as Kubernetes Services.
  toKubernetes:
    enabled: false
    # Required: the Kubernetes namespace that gets the Services.
    kubernetesNamespace: ""
    # The environment to read. The default is none.
    environment: ""
    # The namespace of the registry to read.
    namespace: default
    # Required: the services to publish.
    services: []
    args: []
  resources:
    requests: { cpu: 10m, memory: 64Mi }
    limits: { memory: 512Mi }
