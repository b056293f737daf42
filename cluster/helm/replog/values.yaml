# docs/deployment.md is the guide.

image:
  # Required. Build it from cluster/Dockerfile, and push it to your registry.
  repository: ""
  # Default: the chart's appVersion.
  tag: ""
  # sha256:... pins the image, whatever the tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The state machine: kv, or module:attribute in your image, as for `replog serve`.
app: kv

# The number of voters, 1 to 7. Change it with `helm upgrade`, never with `kubectl scale`.
# 0 stops all nodes, and keeps the membership.
replicas: 3
# Stop all nodes, and give each volume to a pod <name>-tools-<ordinal>, for a recovery or a restore.
maintenance: false

# The configuration file, by section. For example:
#   node: {snapshot_entries: 100000, backup_recipients: [age1...]}
#   etcd: {quota_bytes: 4GiB}
#   app: {region: eu}
config: {}

tls:
  # Use the Secrets <prefix>-0, <prefix>-1, ..., one per pod, instead of generating certificates.
  existingSecretPrefix: ""
  # Client certificates to generate, as user: role. Each gets the Secret <name>-client-<user>.
  clients: {}
  # Additional DNS names or IP addresses for generated node certificates.
  extraHosts: []
  days: 825
  # To replace the generated CA, upgrade with trust, then sign, then done.
  caRotation: done

# The Service for clients. Add its external names to tls.extraHosts.
service:
  type: ClusterIP
  port: 7000
  nodePort: null
  # If the application has a service with a port of its own (HasPort), this number exposes it.
  ownPort: null
  ownNodePort: null
  externalTrafficPolicy: ""
  loadBalancerClass: ""
  loadBalancerSourceRanges: []
  labels: {}
  annotations: {}
# IPv6 for nodes and Services that use it instead of IPv4. It cannot change after the installation.
ipFamily: ""

persistence:
  size: 8Gi
  # Default: the cluster's default class.
  storageClass: ""

backup:
  # s3://BUCKET/PREFIX, or a folder in extraVolumeMounts that all nodes share, turns on continuous backup.
  to: ""
  # A Secret whose keys become environment variables: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, ...
  existingSecret: ""

# replog's alerts for the Prometheus Operator. They need podMonitor.
prometheusRule:
  enabled: false
  # The labels that your Prometheus selects rules by.
  labels: {}

# Scraping by the Prometheus Operator.
podMonitor:
  enabled: false
  # The labels that your Prometheus selects PodMonitors by.
  labels: {}
  # A Secret with a monitor's tls.crt, tls.key and ca.crt. Default: that of tls.clients.prometheus.
  existingSecret: ""

# hard: at most one pod per topology domain. soft: preferably. Ignored if `affinity` is set.
antiAffinity: soft
topologyKey: kubernetes.io/hostname
# The labelSelector of each defaults to the nodes of this release.
topologySpreadConstraints: []

# A node refuses writes before it reaches limits.memory.
resources:
  requests: {cpu: 250m, memory: 256Mi}

# How long a node may take to open its data.
startupSeconds: 900
clusterDomain: cluster.local
# Replaces "replog" in names and selectors. Each cluster of one release needs its own.
nameOverride: ""
fullnameOverride: ""
serviceAccountName: ""
priorityClassName: ""
# For every pod, including those of Jobs.
podAnnotations: {}
podLabels: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
affinity: {}
nodeSelector: {}
tolerations: []
# How long a stop may take. The last node to stop completes its backup.
terminationGracePeriodSeconds: 120
extraEnv: []
# For the nodes and the maintenance pods.
extraVolumes: []
extraVolumeMounts: []
