#!/bin/sh
# Runs kvctl as root of the host cluster that stores the API server's data.
pki=/run/node/pki/etcd
exec "$(dirname "$KVD_NODE_KVD")/kvctl" --endpoints=https://127.0.0.1:2379 --cacert=$pki/ca.crt \
  --cert=$pki/healthcheck-client.crt --key=$pki/healthcheck-client.key "$@"
