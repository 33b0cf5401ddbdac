package direct

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func one(key string) keys {
	k := keys{}
	k.add([]byte(key), nil)
	return k
}

// TestRoutesMatchReferenceModel compares the routes with a map that holds the owner of every key.
func TestRoutesMatchReferenceModel(t *testing.T) {
	const all = 40
	name := func(i int) string { return fmt.Sprintf("%02d", i) }
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		r, twin := newRoutes(), map[int]uint64{}
		for range 60 {
			from := rng.IntN(all)
			to := from + 1 + rng.IntN(all-from)
			m := &kvdpb.ServedBy{OwnerMemberId: 1 + rng.Uint64N(4), Start: []byte(name(from)), End: []byte(name(to))}
			if to == all {
				m.End = nil
			}
			// A new route replaces all routes that overlap it.
			for _, old := range *r.sorted.Load() {
				if string(old.start) < name(to) && (len(old.end) == 0 || name(from) < string(old.end)) {
					for i := range all {
						if old.holds(one(name(i))) {
							delete(twin, i)
						}
					}
				}
			}
			for i := from; i < to; i++ {
				twin[i] = m.OwnerMemberId
			}
			r.learn(m, r.now())
			for i := range all {
				at, whole := r.find(one(name(i)))
				if twin[i] == 0 {
					require.Nil(t, at, "seed %d: key %d", seed, i)
					continue
				}
				require.NotNil(t, at, "seed %d: key %d", seed, i)
				require.True(t, whole)
				require.Equal(t, twin[i], at.owner, "seed %d: key %d", seed, i)
			}
		}
	}
}

func TestStaleRouteIsIgnored(t *testing.T) {
	r := newRoutes()
	began := r.now()
	r.learn(&kvdpb.ServedBy{OwnerMemberId: 1, End: []byte("m")}, r.now())
	r.learn(&kvdpb.ServedBy{OwnerMemberId: 2}, began)
	at, _ := r.find(one("a"))
	require.EqualValues(t, 1, at.owner)
	r.forget(at)
	r.forget(at)
	at, _ = r.find(one("a"))
	require.Nil(t, at)
}

func TestRouteCacheIsBounded(t *testing.T) {
	r := newRoutes()
	for i := range maxRoutes + 100 {
		key := fmt.Appendf(nil, "%08d", i)
		r.learn(&kvdpb.ServedBy{OwnerMemberId: 1, Start: key, End: append(key, 0)}, r.now())
		at, _ := r.find(one(string(key)))
		require.NotNil(t, at, "what was learned last is known")
	}
	require.Len(t, *r.sorted.Load(), maxRoutes)
}

func TestRouteIsRevalidatedOncePerInterval(t *testing.T) {
	r := &route{}
	require.False(t, r.due(revalidateInterval-time.Nanosecond))
	require.True(t, r.due(revalidateInterval))
	require.False(t, r.due(revalidateInterval))
	require.True(t, r.due(2*revalidateInterval))
}
