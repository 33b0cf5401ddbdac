package chart

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestPeerTLSCanBeEnabledWhileWritesContinue upgrades a release of an earlier chart, which must
// keep serving a client without a password. It then enables peer TLS in two steps.
func TestPeerTLSCanBeEnabledWhileWritesContinue(t *testing.T) {
	r := newRelease(t, "secure")
	r.installOpenChart()
	r.pods(3)
	w := startWrites(t, r.connect(nil))
	r.members(w.cli, 3)
	began := r.startTimes()
	r.helm("upgrade")
	r.pods(3)
	w.check("the current chart")
	require.Equal(t, began, r.startTimes(), "the members' settings are unchanged")

	r.helm("upgrade", "tls.peer.enabled=true", "tls.peer.alsoPlain=true")
	r.pods(3)
	w.check("with and without TLS")
	r.helm("upgrade", "tls.peer.enabled=true")
	r.pods(3)
	w.check("only with TLS")
	r.await("members with only https peer URLs", func() (string, bool) {
		list, err := w.cli.MemberList(t.Context())
		if err != nil {
			return err.Error(), false
		}
		for _, m := range list.Members {
			if slices.ContainsFunc(m.PeerURLs, func(url string) bool { return !strings.HasPrefix(url, "https://") }) {
				return m.String(), false
			}
		}
		return "", true
	})

	// The generated certificates outlive the release.
	secret := func() string {
		return run(t, "kubectl", "get", "secret", "secure-kvd-peer-tls", "-o", "jsonpath={.data}")
	}
	before := secret()
	r.scale(4)
	r.pods(4)
	r.members(w.cli, 4)
	w.check("another member")
	w.end()
	r.uninstall()
	r.helm("install", "auth.enabled=false")
	r.pods(4)
	w.resume(r.connect(nil))
	w.checkOutage("installed again")
	require.Equal(t, before, secret())
}
