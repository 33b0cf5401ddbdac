package joining

import (
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// kubernetes is a fake Kubernetes API with one StatefulSet.
type kubernetes struct {
	set     string // the object, or empty for none
	deleted []string
}

func (k *kubernetes) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch {
	case r.Header.Get("Authorization") != "Bearer secret":
		http.Error(w, `{"message":"who are you?"}`, http.StatusUnauthorized)
	case r.Method == http.MethodDelete:
		k.deleted = append(k.deleted, r.URL.Path)
		fmt.Fprint(w, `{}`)
	case r.URL.Path == "/api/v1/nodes/zoned":
		fmt.Fprint(w, `{"metadata":{"labels":{"kubernetes.io/os":"linux","topology.kubernetes.io/zone":"north-1a"}}}`)
	case r.URL.Path == "/api/v1/nodes/plain":
		fmt.Fprint(w, `{"metadata":{}}`)
	case r.URL.Path != "/apis/apps/v1/namespaces/data/statefulsets/store" || k.set == "":
		http.Error(w, `{"message":"not found"}`, http.StatusNotFound)
	default:
		fmt.Fprint(w, k.set)
	}
}

// openFake serves the fake API and returns a client for it.
func openFake(t *testing.T, k *kubernetes) *StatefulSet {
	t.Helper()
	srv := httptest.NewTLSServer(k)
	t.Cleanup(srv.Close)
	account := t.TempDir()
	for name, content := range map[string][]byte{
		"namespace": []byte("data\n"), "token": []byte("secret\n"),
		"ca.crt": pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: srv.Certificate().Raw}),
	} {
		require.NoError(t, os.WriteFile(filepath.Join(account, name), content, 0o600))
	}
	api, err := url.Parse(srv.URL)
	require.NoError(t, err)
	set, err := open("store", api, account)
	require.NoError(t, err)
	return set
}

const claims = `"volumeClaimTemplates":[{"metadata":{"name":"data"}}]`

func TestOnlyScaledDownPodsCountAsPermanentlyRemoved(t *testing.T) {
	for _, c := range []struct {
		name, set, pod string
		dismissed      bool
	}{
		{"a restart", `{"spec":{"replicas":3}}`, "store-2", false},
		{"scaled down", `{"spec":{"replicas":3}}`, "store-3", true},
		{"scaled down far", `{"spec":{"replicas":1}}`, "store-1", true},
		{"paused", `{"spec":{"replicas":0}}`, "store-0", false},
		{"replicas unset", `{"spec":{}}`, "store-7", false},
		{"being deleted", `{"metadata":{"deletionTimestamp":"2026-01-01T00:00:00Z"},"spec":{"replicas":1}}`, "store-2", false},
		{"deleted", ``, "store-2", false},
		{"ordinals start at five", `{"spec":{"replicas":3,"ordinals":{"start":5}}}`, "store-7", false},
		{"ordinals start at five, scaled down", `{"spec":{"replicas":3,"ordinals":{"start":5}}}`, "store-8", true},
		{"another set's pod", `{"spec":{"replicas":1}}`, "other-4", false},
		{"a set with the same name prefix", `{"spec":{"replicas":1}}`, "store-a-4", false},
		{"an ordinal with a leading zero", `{"spec":{"replicas":1}}`, "store-04", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := openFake(t, &kubernetes{set: c.set})
			set, err := s.read(t.Context())
			require.NoError(t, err)
			require.Equal(t, c.dismissed, s.dismisses(set, c.pod))
		})
	}
}

// keeper returns a pod's PodKeeper and the count of its attempts to leave. leaves holds their
// results.
func keeper(t *testing.T, k *kubernetes, pod string, joins bool, leaves ...error) (*PodKeeper, *int) {
	tries := 0
	return NewPodKeeper(PodConfig{
		Set: openFake(t, k), Pod: pod, Joins: joins, Logger: zap.NewNop(),
		Needed: func(context.Context) string { return "" },
		Leave: func(context.Context) error {
			tries++
			return leaves[min(tries, len(leaves))-1]
		},
	}), &tries
}

func TestStoppingPodLeavesClusterOnlyWhenScaledDown(t *testing.T) {
	smaller := fmt.Sprintf(`{"spec":{"replicas":3,%s}}`, claims)
	t.Run("restart", func(t *testing.T) {
		k, tries := keeper(t, &kubernetes{set: smaller}, "store-1", true)
		k.Retire(t.Context())
		require.Zero(t, *tries)
	})
	t.Run("restart behind a service", func(t *testing.T) {
		k, _ := keeper(t, &kubernetes{set: smaller}, "store-1", true)
		k.cfg.Linger = 100 * time.Millisecond
		began := time.Now()
		k.Retire(t.Context())
		require.GreaterOrEqual(t, time.Since(began), k.cfg.Linger, "the Service still sends connections")
	})
	t.Run("restart while the others need it", func(t *testing.T) {
		k, _ := keeper(t, &kubernetes{set: smaller}, "store-1", true)
		reasons := []string{"shard 4 could take no writes", ""}
		k.cfg.Needed = func(context.Context) string {
			why := reasons[0]
			reasons = reasons[1:]
			return why
		}
		k.Retire(t.Context())
		require.Empty(t, reasons, "the member retries until it is allowed")
	})
	t.Run("a pause while the others need it", func(t *testing.T) {
		k, _ := keeper(t, &kubernetes{set: `{"spec":{"replicas":0}}`}, "store-1", true)
		k.cfg.Needed = func(context.Context) string {
			t.Error("a member must not wait when all members stop")
			return ""
		}
		k.Retire(t.Context())
	})
	t.Run("the API refuses", func(t *testing.T) {
		k, tries := keeper(t, &kubernetes{set: smaller}, "store-4", true)
		require.NoError(t, os.WriteFile(k.cfg.Set.tokenFile, []byte("old"), 0o600))
		k.Retire(t.Context())
		require.Zero(t, *tries, "a member must stay if it cannot read the StatefulSet")
	})
	t.Run("scaled down", func(t *testing.T) {
		api := &kubernetes{set: smaller}
		k, tries := keeper(t, api, "store-4", true, errors.New("a shard would lose its majority"), nil)
		k.Retire(t.Context())
		require.Equal(t, 2, *tries, "the member retries until it is allowed")
		require.Equal(t, []string{"/api/v1/namespaces/data/persistentvolumeclaims/data-store-4"}, api.deleted)
	})
	t.Run("an initial member", func(t *testing.T) {
		api := &kubernetes{set: `{"spec":{"replicas":1}}`}
		k, tries := keeper(t, api, "store-2", false, nil)
		k.Retire(t.Context())
		require.Equal(t, 1, *tries)
		require.Empty(t, api.deleted, "an empty volume could bootstrap another cluster")
	})
	t.Run("never allowed", func(t *testing.T) {
		api := &kubernetes{set: smaller}
		k, _ := keeper(t, api, "store-4", true, errors.New("no"))
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		k.Retire(ctx)
		require.Empty(t, api.deleted, "the member has not left, so its volume is needed")
	})
}

func TestMembersThatStayDownAfterAScaleDownAreRemoved(t *testing.T) {
	long, short := time.Now().Add(-time.Hour), time.Now()
	var removed []uint64
	refuse := false
	k := NewPodKeeper(PodConfig{
		Set: openFake(t, &kubernetes{set: `{"spec":{"replicas":3}}`}), Logger: zap.NewNop(),
		Members: func() []*kvdpb.Member {
			return []*kvdpb.Member{
				{Id: 1, Name: "store-0"}, {Id: 2, Name: "store-1"}, {Id: 3, Name: "store-3"}, {Id: 4, Name: "store-4"},
				{Id: 5, PeerUrls: []string{"http://store-5.store-peers.data.svc:2380"}}, {Id: 6, Name: "elsewhere"},
			}
		},
		Absences: func() map[uint64]time.Time { return map[uint64]time.Time{2: long, 3: long, 4: short, 5: long, 6: long} },
		Remove: func(_ context.Context, id uint64) error {
			if refuse {
				return errors.New("a shard would lose its majority")
			}
			removed = append(removed, id)
			return nil
		},
	})
	refuse = true
	k.removeDismissed(t.Context())
	require.Empty(t, removed)
	refuse = false
	k.removeDismissed(t.Context())
	require.Equal(t, []uint64{3, 5}, removed, "members that have been down for long and whose pods will not be recreated")
}

func TestZoneIsReadFromKubernetesNodeLabel(t *testing.T) {
	s := openFake(t, &kubernetes{})
	for node, want := range map[string]string{"zoned": "north-1a", "plain": ""} {
		zone, err := s.Zone(t.Context(), node)
		require.NoError(t, err)
		require.Equal(t, want, zone)
	}
	_, err := s.Zone(t.Context(), "other")
	require.ErrorContains(t, err, "read the node other: the Kubernetes API returned 404: not found")
}
