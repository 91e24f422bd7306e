# docs/operations/helm.md is the guide, and docs/reference/helm.md has the rare cases.

# A parent chart's values for all its subcharts.
global:
  # Replaces the registry in image.repository, or is put before it.
  imageRegistry: ""
  # In addition to image.pullSecrets.
  imagePullSecrets: []
  # The first of storage.className and these that is set.
  storageClass: ""
  defaultStorageClass: ""

# Objects are named RELEASE-kvorum. These replace the second part, or all of it. Another name is another, empty cluster.
nameOverride: ""
fullnameOverride: ""

image:
  # Build it with docker/Dockerfile.
  repository: kvorum
  # By default the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# 3, 4 or 5. So whatever remains after shrinking is a majority. Read the guide before you lower it.
replicas: 3
# With `existing`, members that have all lost their volumes wait, instead of founding an empty cluster.
initialClusterState: new
# The name of a pod that continues alone, with --force-new-cluster. The others stop. Follow docs/reference/recovery.md.
# After a lost quorum, prefer `kvorum recover`, as the guide says.
forceNewClusterOn: ""

# The level of the data format rises no higher than this: docs/operations/upgrade.md. 0 is no limit.
maxLevel: 0

storage:
  # To change it later, follow docs/reference/helm.md.
  size: 10Gi
  className: ""

compaction:
  # How much history to keep, such as 1h, or a number of revisions. Older history is deleted, also what exists already.
  # Without it, the database grows until its quota, unless a client compacts, as Kubernetes does.
  retention: ""
  # `periodic` for a time, `revision` for a number of revisions.
  mode: periodic
  # Deletes the older half of the history whenever a member uses more than two thirds of its quota, whatever the retention is.
  atQuota: false

tls:
  # It cannot change while the volumes exist.
  enabled: true
  # Whether clients need a certificate.
  clientCertAuth: true
  # Secrets with tls.crt, tls.key and ca.crt, as cert-manager writes them. Without them, the chart creates certificates.
  serverSecret: ""
  peerSecret: ""
  clientSecret: ""
  # The common name in peerSecret, which no client certificate may have.
  peerCommonName: kvorum-peer
  # Further names and IP addresses in the server certificate that the chart creates.
  extraNames: []
# Without TLS, whoever reaches port 2380 can replace members. This confirms that nobody else does.
peerNetworkTrusted: false

auth:
  # A secret with the key `password`. With it, a cluster that starts without users serves nobody until it has the user root and authentication.
  # To change the password, follow the guide.
  rootSecret: ""
  # Each gets a role of its name. The secret has the key `password`.
  # - {name: patroni, secret: patroni-etcd, prefix: /service/, access: readwrite}
  users: []
  # If you turn v2 on, its clients may read and write below these prefixes without a password, such as /coreos.com/network for Flannel.
  # With --v2-bridge-prefix=/v2/, name the bridged keys: /v2/coreos.com/network.
  # Removing a prefix here does not close it: run `kvorumctl role revoke-permission v2-anonymous PREFIX --prefix`.
  v2AnonymousPrefixes: []
  # Of the job that adds the users. A ResourceQuota refuses a pod that lacks what it counts.
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {cpu: 100m, memory: 128Mi}

backup:
  # s3://bucket/prefix
  location: ""
  # A secret with the AWS_* variables.
  credentialsSecret: ""
  # A secret with the key `ca.crt`, for a store with a private CA.
  caSecret: ""
  # Public keys of age.
  recipients: []
  every: 1h
  keep: 24

audit:
  # To the container's standard output.
  enabled: false
  readPrefixes: []

restore:
  # Stops the members, and runs a job for each that restores its empty volume from backup.location. Creates missing claims.
  enabled: false
  # A secret with the key `identity`, if the backups are encrypted.
  identitySecret: ""
  # Such as a snapshot's URL, or --to-time=....
  extraArgs: []

monitoring:
  # These two need the Prometheus operator.
  serviceMonitor: false
  alerts: false
  # A config map for Grafana's sidecar.
  dashboard: false
  # The labels by which the operator selects them.
  labels: {}

extraArgs: []
extraEnv: []
# Of each member, and of each job that restores one.
resources:
  requests: {cpu: 200m, memory: 256Mi}
# By default, members prefer different nodes.
affinity: {}
topologySpreadConstraints: []

# The rest applies to the pods of members and of jobs.
serviceAccountName: ""
priorityClassName: ""
podLabels: {}
podAnnotations: {}
# Where the platform assigns the ids, as OpenShift does, set all three to "".
podSecurityContext:
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  runAsNonRoot: true
  seccompProfile: {type: RuntimeDefault}
nodeSelector: {}
tolerations: []
