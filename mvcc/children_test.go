package mvcc

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// below returns the span of the keys that begin with a prefix.
func below(prefix string) keyspace.Span { return keyspace.Below(key(prefix)) }

// children lists all children of a prefix, in pages.
func children(t testing.TB, s *Store, prefix, separator string, rev int64, limit int) (all []Child) {
	t.Helper()
	sn := s.NewSnapshot()
	defer sn.Close()
	for span := below(prefix); !span.Empty(); {
		found, end, err := sn.Children(context.Background(), ChildQuery{
			Span: span, Prefix: key(prefix), Separator: []byte(separator), Rev: rev, Limit: limit,
		})
		require.NoError(t, err)
		require.LessOrEqual(t, len(found), limit)
		require.Greater(t, string(end), string(span.Start))
		all, span.Start = append(all, found...), end
	}
	return all
}

func TestDirectoryListingOfPrefixMatchesFullScan(t *testing.T) {
	e := newTestEngine(t)
	r := testRand(7)
	s := openStore(t, e, "s")
	words := []string{"a", "b", "-", "a-b", "", "ab", "\x00", "\xff"}
	versions := map[string]int64{}
	for rev := int64(2); rev < 1500; rev++ {
		parts := make([]string, 1+r.IntN(4))
		for i := range parts {
			parts[i] = words[r.IntN(len(words))]
		}
		k := strings.Join(parts, "/")
		if versions[k] > 0 && r.IntN(2) == 0 {
			apply(t, s, rev, del(k))
			delete(versions, k)
			continue
		}
		versions[k]++
		apply(t, s, rev, put(k, strings.Repeat("v", r.IntN(9)), versions[k]))
	}
	for _, prefix := range []string{"", "a", "a/", "a/b/", "/", "//", "nothing"} {
		for _, rev := range []int64{0, 300, 1499} {
			type sum struct{ keys, bytes int64 }
			want := map[string]sum{}
			var names []string
			for _, kv := range list(t, s, below(prefix), RangeOptions{Rev: rev}) {
				k, value, _ := strings.Cut(kv, "=")
				name, _ := ChildName([]byte(k[len(prefix):]), []byte("/"))
				if _, seen := want[string(name)]; !seen {
					names = append(names, string(name))
				}
				one := want[string(name)]
				want[string(name)] = sum{one.keys + 1, one.bytes + int64(len(k)+len(value))}
			}
			for _, limit := range []int{1, 3, 1000} {
				var got []string
				for _, c := range children(t, s, prefix, "/", rev, limit) {
					name := string(c.Name[1+len(prefix):])
					got = append(got, name)
					require.True(t, c.KeysExact && c.BytesExact)
					require.Equal(t, want[name], sum{c.Keys, c.Bytes}, "%q %q", prefix, name)
					require.Equal(t, getValue(t, s, string(c.Name[1:]), rev) != "<none>", c.Head.Exists)
				}
				require.Equal(t, names, got, "%q at %d by %d", prefix, rev, limit)
			}
		}
	}
}

// Children does not read most of the keys under a large prefix, whether or not their count is
// cached.
func TestDirectoryListingCountsLargePrefixesWithoutFullScan(t *testing.T) {
	e := newTestEngine(t)
	s := openStore(t, e, "s")
	const each = 20_000
	rev := int64(2)
	for _, dir := range []string{"many/", "more/", "most/"} {
		var effects []*Effect
		for i := range each {
			effects = append(effects, put(fmt.Sprintf("%s%06d", dir, i), "0123456789", 1))
		}
		apply(t, s, rev, effects...)
		rev++
	}
	gone := make([]*Effect, each)
	for i := range gone {
		gone[i] = del(fmt.Sprintf("more/%06d", i))
	}
	apply(t, s, rev, gone...)
	// Bulk loads create oversized buckets in the key counters. Split them, as the background loop
	// would.
	for more := true; more; {
		var err error
		more, err = s.refineCounters(t.Context())
		require.NoError(t, err)
	}
	check := func(all []Child) {
		t.Helper()
		require.Len(t, all, 2)
		for i, name := range []string{"many/", "most/"} {
			require.Equal(t, name, string(all[i].Name[1:]))
			require.EqualValues(t, each, all[i].Keys)
			require.True(t, all[i].KeysExact)
			require.False(t, all[i].BytesExact)
			require.EqualValues(t, each*21, all[i].Bytes)
		}
	}
	check(children(t, s, "", "/", 0, 10))
	// At a revision older than the key counters' log of recent changes, the count is only a lower
	// bound.
	all := children(t, s, "", "/", 3, 10)
	require.Len(t, all, 2)
	require.False(t, all[0].KeysExact)
	require.Positive(t, all[0].Keys)
	require.NoError(t, s.Flush())
	require.NoError(t, s.Close())
	s = openStore(t, e, "s")
	all = children(t, s, "", "/", 0, 10)
	require.Equal(t, "many/", string(all[0].Name[1:]))
	require.Positive(t, all[0].Keys)
	require.Less(t, len(all), 4)
}

// The size that Children estimates for a large prefix must not depend only on the first keys under
// the prefix.
func TestDirectoryListingEstimatesSizeOfLargePrefix(t *testing.T) {
	s := openStore(t, newTestEngine(t), "s")
	size := 0
	for dir, value := range []int{5000, 100, 300, 20} {
		var effects []*Effect
		for i := range 3000 {
			key := fmt.Sprintf("all/%d/%06d", dir, i)
			effects = append(effects, put(key, strings.Repeat("v", value), 1))
			size += len(key) + value
		}
		apply(t, s, int64(dir+2), effects...)
	}
	for more := true; more; {
		var err error
		more, err = s.refineCounters(t.Context())
		require.NoError(t, err)
	}
	all := children(t, s, "", "/", 0, 10)
	require.Len(t, all, 1)
	require.EqualValues(t, 12_000, all[0].Keys)
	require.InEpsilon(t, size, all[0].Bytes, 0.25)
}

func TestDirectoryListingNamesEntryByFirstPathSegment(t *testing.T) {
	for _, c := range []struct{ rest, separator, name string }{
		{"a/b", "/", "a/"}, {"a", "/", "a"}, {"/a/b", "/", "/a/"}, {"/a", "/", "/a"}, {"//a", "/", "//"}, {"/", "/", "/"}, {"", "/", ""},
		{"a::b::c", "::", "a::"}, {"a:b", "::", "a:b"},
	} {
		name, inner := ChildName([]byte(c.rest), []byte(c.separator))
		require.Equal(t, c.name, string(name), c.rest)
		require.Equal(t, inner, c.name != c.rest || bytes.HasSuffix(name, []byte(c.separator)) && len(c.rest) > 1)
	}
}

func BenchmarkChildren(b *testing.B) {
	e := newTestEngine(b)
	s := openStore(b, e, "s")
	rev := int64(2)
	for dir := range 200 {
		var effects []*Effect
		for i := range 2000 {
			effects = append(effects, put(fmt.Sprintf("%03d/%06d", dir, i), "0123456789", 1))
		}
		apply(b, s, rev, effects...)
		rev++
	}
	for b.Loop() {
		if all := children(b, s, "", "/", 0, 1000); len(all) != 200 {
			b.Fatal(len(all))
		}
	}
}
