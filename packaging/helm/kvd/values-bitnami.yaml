# Takes over the volumes of Bitnami's etcd chart: see docs/replace-etcd.md. Also set fullnameOverride
# to the name of the old StatefulSet, and replicas and initialMembers to its replicaCount.
# If etcd has authentication, set auth.enabled=true and auth.secret; otherwise set auth.enabled=false.
peerServiceSuffix: headless

config:
  adopt-etcd: true

# The owner of etcd's files.
podSecurityContext:
  runAsUser: 1001
  runAsGroup: 1001
  fsGroup: 1001

# The members keep etcd's peer URLs, and Bitnami's chart has no peer TLS by default. The policy keeps other
# pods away from the peer port.
tls:
  peer:
    enabled: false
networkPolicy:
  enabled: true
