package diagnostics

import (
	"fmt"
	"math/rand/v2"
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
		for j, u := range []*usageCounts{a, b} {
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

// The test samples a tenth of the keys, as a space usage report does. The keys have uneven value
// sizes and amounts of history. It checks how often the true total size is within the reported
// margin of error.
func TestSampledSizeIsWithinItsErrorMargin(t *testing.T) {
	const parts, keys, read, kinds = 200, 200, 20, 8
	random := rand.New(rand.NewPCG(1, 2))
	within, wide, cases := 0, 0.0, 0
	for range 20 {
		u := newUsage(100)
		u.next()
		truth := map[string][2]float64{}
		for part := range parts {
			for i := range keys {
				name := fmt.Sprintf("x/%c/", 'a'+(part*keys+i)*kinds/(parts*keys))
				s := mvcc.Surveyed{Key: keyspace.User([]byte(name + "k")), Live: true, LiveBytes: 100 + random.Int64N(1000), Part: part}
				if random.IntN(4) == 0 {
					s.Old, s.OldBytes = 1, random.Int64N(20_000)
				}
				truth[name] = [2]float64{truth[name][0] + float64(s.LiveBytes), truth[name][1] + float64(s.OldBytes)}
				if i < read {
					u.add(nil, &s, keys/read)
				}
			}
		}
		resp := &kvdpb.SpaceResponse{}
		u.writeTo(resp, 100)
		require.Len(t, resp.Prefixes, kinds)
		for _, p := range resp.Prefixes {
			want := truth[string(p.Prefix)]
			require.InEpsilon(t, want[0], p.LiveBytes, 0.2)
			for _, one := range [][3]float64{{want[0], float64(p.LiveBytes), float64(p.LiveErrorBytes)},
				{want[1], float64(p.HistoryBytes), float64(p.HistoryErrorBytes)}} {
				cases++
				wide += one[2] / one[1]
				if one[0] >= one[1]-one[2] && one[0] <= one[1]+one[2] {
					within++
				}
			}
		}
	}
	t.Logf("%d of %d within margins of %.0f%% on average", within, cases, 100*wide/float64(cases))
	require.Greater(t, within, cases*9/10)
	require.Less(t, wide/float64(cases), 0.5, "a margin that holds everything says nothing")
}

func TestSamplingErrorIsZeroForFullScanAndIsCombinedAcrossMembers(t *testing.T) {
	all := newUsage(10)
	all.next()
	for part := range 10 {
		all.add(nil, &mvcc.Surveyed{Key: keyspace.User([]byte("a")), Live: true, LiveBytes: 100, Part: part}, 1)
	}
	resp := &kvdpb.SpaceResponse{}
	all.writeTo(resp, 1)
	require.Zero(t, resp.Total.LiveErrorBytes, "all was read")

	// An estimate from a single sampled key range has a large margin of error. The margins that
	// different members report combine as independent errors.
	guessed := newUsage(10)
	guessed.next()
	guessed.add(nil, &mvcc.Surveyed{Key: keyspace.User([]byte("a")), Live: true, LiveBytes: 100, Part: 3}, 50)
	resp = &kvdpb.SpaceResponse{}
	guessed.writeTo(resp, 1)
	require.EqualValues(t, 5000, resp.Total.LiveErrorBytes)
	sum := newUsage(10)
	for range 4 {
		sum.merge(&kvdpb.SpaceResponse{Total: &kvdpb.SpaceUse{LiveBytes: 5000, LiveErrorBytes: 300}})
	}
	resp = &kvdpb.SpaceResponse{}
	sum.writeTo(resp, 1)
	require.EqualValues(t, 600, resp.Total.LiveErrorBytes)
}
