# Configuration of this member. The keys are kvd's flag names; see kvd(8).
# Environment variables (ETCD_*, KVD_*) are ignored when this file is used.

name: default
data-dir: /var/lib/kvd

# By default, this is a single-member cluster that listens on localhost only.
listen-client-urls: http://127.0.0.1:2379
advertise-client-urls: http://127.0.0.1:2379
listen-peer-urls: http://127.0.0.1:2380
initial-advertise-peer-urls: http://127.0.0.1:2380
initial-cluster: default=http://127.0.0.1:2380

# For a secure cluster, replace this file before the first start with the files that this writes:
#
#   kvctl cert init prod m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3
#
# With your own certificates, set the following on each member, with its own name and address. Use
# separate CAs for the two ports: any certificate from the peer CA can join as a member. The
# initial-cluster* settings are ignored once the member has data.
#
# name: m1
# listen-client-urls: https://10.0.0.1:2379
# advertise-client-urls: https://10.0.0.1:2379
# listen-peer-urls: https://10.0.0.1:2380
# initial-advertise-peer-urls: https://10.0.0.1:2380
# initial-cluster: m1=https://10.0.0.1:2380,m2=https://10.0.0.2:2380,m3=https://10.0.0.3:2380
# initial-cluster-token: my-cluster
#
# # Require authentication from the first request. Root's certificate has the common name "root".
# auth-bootstrap: true
#
# client-transport-security:
#   cert-file: /etc/kvd/server.crt
#   key-file: /etc/kvd/server.key
#   trusted-ca-file: /etc/kvd/ca.crt
#   client-cert-auth: true
# peer-transport-security:
#   cert-file: /etc/kvd/peer.crt
#   key-file: /etc/kvd/peer.key
#   trusted-ca-file: /etc/kvd/peer-ca.crt
#   client-cert-auth: true

# All history is kept until a client compacts it. To keep the last hour:
#
# auto-compaction-retention: 1h
