package chart

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// newIdleRelease returns a release whose pods never start, because their claims get no volumes.
func newIdleRelease(t *testing.T, name string) *release {
	t.Helper()
	return newRelease(t, name, "storage.className=none")
}

// shape describes the StatefulSet: its replicas, and whether it has authentication and peer TLS.
func (r *release) shape() string {
	r.t.Helper()
	shape, args, _ := strings.Cut(run(r.t, "kubectl", "get", "statefulset", r.set(), "-o",
		"jsonpath={.spec.replicas} {.spec.template.spec.containers[0].args}"), " ")
	if strings.Contains(args, "--auth-bootstrap") {
		shape += " auth"
	}
	if strings.Contains(args, "--peer-client-cert-auth=true") {
		shape += " peer-tls"
	}
	return shape
}

func (r *release) awaitClaims(want int) {
	r.t.Helper()
	r.await("the volume claims", func() (string, bool) {
		claims := r.claims()
		return strings.Join(claims, " "), len(claims) == want
	})
}

func TestNewReleaseStaysClosedAndKeepsItsSecrets(t *testing.T) {
	r := newIdleRelease(t, "closed")
	secrets := func() string {
		return run(t, "kubectl", "get", "secret", "closed-kvd-root", "closed-kvd-peer-tls", "-o", "jsonpath={.items[*].data}")
	}
	r.helm("install")
	require.Equal(t, "3 auth peer-tls", r.shape())
	require.Len(t, r.rootPassword(), 32)

	// The operator changes root's password, and a rollback must not bring the first one back.
	run(t, "kubectl", "patch", "secret", "closed-kvd-root", "-p", `{"stringData": {"password": "changed"}}`)
	before := secrets()
	r.helm("upgrade --reuse-values")
	run(t, "helm", "rollback", r.name, "1")
	require.Equal(t, before, secrets())

	r.helm("upgrade", "replicas=5")
	r.helm("upgrade")
	require.Equal(t, "5 auth peer-tls", r.shape(), "the default does not remove members")
	r.awaitClaims(5)
	r.uninstall()
	r.helm("install")
	require.Equal(t, "5 auth peer-tls", r.shape())
	require.Equal(t, before, secrets())

	run(t, "kubectl", "delete", "secret", "closed-kvd-root")
	require.Contains(t, r.refused("upgrade"), "a new password would not match")
	r.helm("upgrade", "auth.secret=own", "tls.peer.secret=own")
	require.Contains(t, r.refused("upgrade", "tls.peer.secret=own"), "set auth.secret=own")
	require.Contains(t, r.refused("upgrade", "auth.secret=own"), "set tls.peer.secret=own")
}

func TestUpgradeFromOpenChartLocksOutNoClientAndKeepsMembers(t *testing.T) {
	r := newIdleRelease(t, "open")
	r.installOpenChart()
	r.scale(5)
	r.helm("upgrade --reuse-values")
	require.Equal(t, "5", r.shape())
	r.helm("upgrade")
	require.Equal(t, "5", r.shape())
	require.Contains(t, r.refused("upgrade", "tls.peer.enabled=true"), "first upgrade with tls.peer.alsoPlain=true")
	require.Contains(t, r.refused("upgrade", "tls.client.enabled=true", "tls.client.secret=s"), "any pod could bypass it")

	// The volumes are expanded.
	r.awaitClaims(5)
	run(t, "kubectl", "wait", "--for=create", "pod/"+r.pod(0), "--timeout="+stepTimeout.String())
	run(t, "kubectl", "delete", "statefulset", r.set(), "--cascade=orphan")
	r.helm("upgrade", "replicas=3")
	require.Equal(t, "5", r.shape())
	r.helm("upgrade", "replicas=4")
	require.Equal(t, "4", r.shape(), "a changed value takes effect")

	r.uninstall()
	require.Contains(t, r.refused("install"), "set auth.enabled=false")
}

func TestUpgradeFromOpenChartKeepsClientTLSWithOpenPeerPort(t *testing.T) {
	r := newIdleRelease(t, "half")
	r.values = append(r.values, "tls.client.enabled=true", "tls.client.secret=s")
	r.installOpenChart()
	r.helm("upgrade")
	require.Equal(t, "3", r.shape())
}
