# Takes over the volumes of Bitnami's etcd chart: see docs/replace-etcd.md. Also set fullnameOverride
# to the name of the old StatefulSet, and replicas and initialMembers to its replicaCount.
peerServiceSuffix: headless

config:
  adopt-etcd: true

# The owner of etcd's files.
podSecurityContext:
  runAsUser: 1001
  runAsGroup: 1001
  fsGroup: 1001

# Bitnami's chart has no peer TLS by default, so keep other pods away from the peer port.
networkPolicy:
  enabled: true
