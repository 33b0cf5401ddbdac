package node

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestKubernetesResourceKindIsDerivedFromKey(t *testing.T) {
	for key, want := range map[string]string{
		"/registry/pods/ns/a": "pods", "/registry/minions/a": "nodes",
		"/registry/services/specs/ns/a": "services", "/registry/services/endpoints/ns/a": "endpoints",
		"/registry/example.com/widgets/ns/a": "widgets.example.com", "/kubernetes.io/secrets/ns/a": "secrets",
		"/registry/health": "", "/registry//x": "", "/registry/\xff/x": "", "pods/a": "", "": "",
	} {
		require.Equal(t, want, kind([]byte(key)), key)
	}
}

func TestKeysAreGroupedByPrefix(t *testing.T) {
	for _, c := range []struct{ prefix, key, want string }{
		{"", "/registry/pods/ns/a", "/registry/pods/"}, {"/registry/", "/registry/pods/ns/a", "/registry/pods/"},
		{"/registry/pods/", "/registry/pods/ns7/a", "/registry/pods/ns7/"}, {"a/", "a/pod17", "a/pod"}, {"a/", "a/17", "a/17"}, {"a/", "a/", "a/"},
		{"a", "a/b/c", "a/b/"}, {"a/", "a/x", "a/x"},
	} {
		require.Equal(t, c.want, string(group([]byte(c.prefix), []byte(c.key))), c)
	}
}

func TestSpaceUsageReportListsOnlyTheLargestPrefixes(t *testing.T) {
	a, b := newUsage(10), newUsage(10)
	for i := range 100 {
		for j, u := range []*usage{a, b} {
			size := int64(1)
			if i%20 == 3 {
				size = 1000
			}
			u.add(nil, &mvcc.Surveyed{Key: keyspace.User(fmt.Appendf(nil, "x/%c%d/k", 'a'+i, j)), Live: true, LiveBytes: size, Old: 1, OldBytes: 2}, 2)
		}
	}
	resp := &kvdpb.SpaceResponse{}
	b.writeTo(resp, 10)
	a.merge(resp)
	resp = &kvdpb.SpaceResponse{}
	a.writeTo(resp, 10)
	require.Len(t, resp.Prefixes, 10)
	for _, p := range resp.Prefixes {
		require.EqualValues(t, 2000, p.LiveBytes)
	}
	require.EqualValues(t, 400, resp.Total.Keys)
	require.EqualValues(t, 800, resp.Total.HistoryBytes)
}
