# Number of members; 3 in a new release. An upgrade scales the cluster only if this value has changed, so it
# does not undo kubectl scale. New members join automatically, and removed members leave the cluster before
# they exit. 0 stops the cluster and keeps its data.
replicas: null

# Number of members that bootstrap the cluster. Never change it after the first installation.
initialMembers: 3

# The name of the StatefulSet and the client Service (RELEASE-kvd if empty), and what the members' Service
# appends to it. Never change them after the first installation. values-bitnami.yaml uses them.
fullnameOverride: ""
peerServiceSuffix: peers

image:
  repository: kvd
  tag: ""            # the chart's appVersion if empty
  pullPolicy: IfNotPresent
  pullSecrets: []

# Additional kvd settings, named as in the configuration file (flag names without the leading dashes).
# Values can be numbers, strings, booleans or lists.
config: {}
#  quota-backend-bytes: 8GB
#  auto-compaction-retention: 1h

# Environment variables for kvd, in pod syntax: [{name: KVD_..., value: ...}]
env: []

# Additional volumes for the members, in pod syntax, such as the private CA of a backup's S3 server.
extraVolumes: []        # [{name: s3-ca, configMap: {name: s3-ca}}]
extraVolumeMounts: []   # [{name: s3-ca, mountPath: /etc/kvd/s3, readOnly: true}]

storage:
  size: 20Gi
  className: ""       # the cluster's default if empty

resources:
  requests: {cpu: 500m, memory: 1Gi}
  limits: {memory: 2Gi}

# For the chart's jobs. Without a request, a job gets almost no CPU time on a busy node.
jobResources:
  requests: {cpu: 50m}

# TLS for clients and between members. Certificates come from cert-manager (issuer) or from your own
# Secret with tls.crt, tls.key and ca.crt, which must cover the names listed in NOTES.txt. If you set
# neither for peer TLS, the chart generates certificates.
tls:
  client:
    enabled: false
    # Accept clients without a certificate, such as those with a password. Otherwise each client needs one from ca.crt.
    serverOnly: false
    # Use the common name of a client's certificate as its user name. A certificate for "root" has full access.
    clientCertAuth: false
    secret: ""
    issuer: {}        # {name: my-issuer, kind: ClusterIssuer}
  peer:
    # If null, a new release has peer TLS, and an existing release stays as it is.
    enabled: null
    # Also use plaintext between members: the intermediate step when you enable TLS on a running release.
    alsoPlain: false
    # Accept auth or tls.client with neither peer TLS nor networkPolicy. Unless something else protects the
    # peer port, such as a service mesh, any pod can then read and write all data.
    allowOpen: false
    secret: ""
    issuer: {}

# Authentication, enabled before the first client is served. It requires tls.peer or networkPolicy, which
# protect the peer port. If you set enabled back to false, also run kvctl --user root auth disable afterward.
auth:
  # If null, a new release has authentication, and an existing release stays as it is.
  enabled: null
  # The Secret with root's password. The chart's jobs and kvctl in the pods log in with it. If empty, the
  # chart generates a password in the Secret NAME-root.
  secret: ""
  passwordKey: password
  # A job applies these users after each installation and upgrade, and deletes no other user. A user
  # without a secret loses any password, and logs in with a client certificate.
  users: []           # [{name: app, secret: app, passwordKey: password, readwrite: [/app/], read: [/shared/]}]

# Multi-tenancy (kvctl tenant create). Clients connect to a tenant at NAME.DOMAIN, so point *.DOMAIN at
# the Service in your DNS. The members' own host names must be outside this domain.
tenants:
  domain: ""          # kvd.example
  # Client URLs that tenants advertise, if they differ from NAME.DOMAIN on port 2379.
  clientURLs: []      # ["https://{tenant}.kvd.example:443"]
  # Tenants in the format of kvctl tenant export. A job applies the list after each installation and
  # upgrade, for example [{name: team-a, limits: {bytes: 2GiB}}].
  list: []
  # Delete tenants that are not in the list. An empty list deletes nothing.
  prune: false
  # A Secret with the username and password of a root user. The default is auth.secret.
  userSecret: ""
  # Without auth, the host cluster does not protect its tenants. Set this to allow a tenant with a password or
  # clientCA anyway or, with tls.client, one without a clientCA. Clients can then read and delete every tenant.
  allowHostAccess: false

service:
  type: ClusterIP
  annotations: {}

# Number of pods that may be evicted at the same time. With three members, 1 preserves quorum.
podDisruptionBudget:
  maxUnavailable: 1

# "soft" prefers a separate node for each member, "hard" requires it, and "" disables anti-affinity.
antiAffinity: soft
# Topology keys to spread the members across, such as zones.
topologyKeys: [topology.kubernetes.io/zone]
# Set each member's zone from its node's topology.kubernetes.io/zone label. This creates a ClusterRole
# that can read nodes, so it requires cluster-wide permissions to install.
zoneFromNode: false
nodeSelector: {}
tolerations: []
priorityClassName: ""

# A member that is shutting down reads its StatefulSet to learn whether its pod will be recreated. The
# volumes of members that are scaled away are deleted.
serviceAccount:
  create: true
  name: ""            # an existing account; it needs the permissions in templates/account.yaml
  annotations: {}

# The user that the pods run as. On OpenShift, which assigns one, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  seccompProfile: {type: RuntimeDefault}

# Restricts ingress: only members can reach the peer port, "clients" the client port, and "metrics" the
# metrics port. Both are lists of NetworkPolicy peers. An empty list allows all sources.
networkPolicy:
  enabled: false
  clients: []         # [{podSelector: {matchLabels: {app: api}}}]
  metrics: []
podAnnotations: {}
podLabels: {}

metrics:
  # Resources for the Prometheus Operator.
  serviceMonitor: {enabled: false, interval: 15s, labels: {}}
  alerts: {enabled: false, labels: {}}
  # A ConfigMap for Grafana's dashboard sidecar.
  dashboard: {enabled: false, labels: {grafana_dashboard: "1"}}

# Scheduled snapshots of the host cluster and of each tenant, stored on a separate volume.
backup:
  enabled: false
  schedule: "0 3 * * *"
  # Number of snapshots to keep of the host cluster, and of each tenant.
  keep: 7
  size: 20Gi
  className: ""
  # A Secret with the username and password of a user who can save snapshots. The default is auth.secret.
  userSecret: ""
  # The snapshot file that a job of the suspended CronJob NAME-restore restores. If empty, it restores
  # the host cluster's snapshot with the highest revision.
  restore: ""
  # Let that job delete the tenants on the first member's volume. Restore them from their own snapshots.
  discardTenants: false

clusterDomain: cluster.local
