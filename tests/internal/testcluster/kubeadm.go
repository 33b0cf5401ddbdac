package testcluster

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
)

// KubeadmOptions describes members with the settings that kubeadm gives to every etcd 3.6.
// It writes one CA for both ports, and the certificate healthcheck-client, to the directory pki.
func KubeadmOptions(t testing.TB, etcd string, members int, pki string) cluster.Options {
	t.Helper()
	certs, err := cluster.NewCerts(pki)
	require.NoError(t, err)
	_, _, err = certs.Issue(pki, "healthcheck-client", cluster.Subject{CommonName: "kube-etcd-healthcheck-client"})
	require.NoError(t, err)
	return cluster.Options{Binary: etcd, Members: members, ClientTLS: certs, PeerTLS: certs, Args: []string{
		"--feature-gates=InitialCorruptCheck=true", "--snapshot-count=10000", "--watch-progress-notify-interval=5s",
	}}
}
