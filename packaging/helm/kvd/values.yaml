# Members that run. Change it here, with kubectl scale or by other means: new members join by
# themselves, and those that go leave the cluster first. 0 pauses the store; its data stays.
replicas: 3

# Members that the cluster began with. It must stay what it was at the first installation.
initialMembers: 3

image:
  repository: kvd
  tag: ""            # the chart's appVersion if empty
  pullPolicy: IfNotPresent
  pullSecrets: []

# Further settings, as in kvd's configuration file: names without dashes before them. Numbers, texts,
# true and false, and lists.
config: {}
#  quota-backend-bytes: 8GB
#  auto-compaction-retention: 1h

# Environment variables of kvd, as in a pod: [{name: KVD_..., value: ...}]
env: []

storage:
  size: 20Gi
  className: ""       # the cluster's default if empty

resources:
  requests: {cpu: 500m, memory: 1Gi}
  limits: {memory: 2Gi}

# TLS for clients and between members. Certificates come from cert-manager (issuer), or from a
# secret of yours with tls.crt, tls.key and ca.crt whose names cover those in NOTES.txt. Without
# either, the chart makes certificates for the members; tools that render it without asking the
# cluster, as many for GitOps do, would make others each time, and need a secret of yours.
tls:
  client:
    enabled: false
    # Demand certificates of clients, too.
    clientCertAuth: false
    secret: ""
    issuer: {}        # {name: my-issuer, kind: ClusterIssuer}
  peer:
    enabled: false
    # Speak without TLS, too: the step between for a release that runs without it.
    alsoPlain: false
    secret: ""
    issuer: {}

# Many etcds in this one (kvctl tenant create). Clients find theirs as NAME.DOMAIN: have your DNS
# point *.DOMAIN at the service. The members' own names must lie outside of the domain.
tenants:
  domain: ""          # kvd.example
  # What tenants tell their clients, where that is not NAME.DOMAIN at port 2379.
  clientURLs: []      # ["https://{tenant}.kvd.example:443"]

service:
  type: ClusterIP
  annotations: {}

# Pods that may be gone at the same time for maintenance. One leaves a majority of three.
podDisruptionBudget:
  maxUnavailable: 1

# "soft" avoids two members on one node, "hard" never puts them there, "" does not care.
antiAffinity: soft
# Spreads members over zones, too.
topologyKeys: [topology.kubernetes.io/zone]
# Members take their zone from their node's label topology.kubernetes.io/zone. That needs a cluster
# role to read nodes, which who may install into one namespace only cannot make.
zoneFromNode: false
nodeSelector: {}
tolerations: []
priorityClassName: ""

# Members ask for their stateful set when they are stopped, to know whether they come back, and
# delete the volumes of those that do not.
serviceAccount:
  create: true
  name: ""            # one of yours; it needs what templates/account.yaml gives
  annotations: {}

# Whom the pods run as. OpenShift chooses by itself: set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  seccompProfile: {type: RuntimeDefault}

# Who may connect: members with each other, everybody in clients with the client port, everybody in
# metrics with the port of metrics. Both are peers of a NetworkPolicy; empty lets all in.
networkPolicy:
  enabled: false
  clients: []         # [{podSelector: {matchLabels: {app: api}}}]
  metrics: []
podAnnotations: {}
podLabels: {}

metrics:
  # Objects of the Prometheus operator.
  serviceMonitor: {enabled: false, interval: 15s, labels: {}}
  alerts: {enabled: false, labels: {}}
  # A config map that Grafana's sidecar finds.
  dashboard: {enabled: false, labels: {grafana_dashboard: "1"}}

# Snapshots on a volume of their own.
backup:
  enabled: false
  schedule: "0 3 * * *"
  keep: 7
  size: 20Gi
  className: ""
  # A user who may save snapshots, if authentication is on: a secret with username and password.
  userSecret: ""
  # The file that the job of the suspended cron job NAME-restore restores; the newest if empty.
  restore: ""

clusterDomain: cluster.local
