package auth

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// modelKeys is the size of the key space, which is small enough for the reference model to check
// every key.
const modelKeys = 7

func modelKey(i int) []byte { return []byte{'a' + byte(i)} }

// inRange reports whether the i-th key is in the range given by etcd's key and range end.
func inRange(i int, key, end []byte) bool {
	k := string(modelKey(i))
	switch {
	case len(end) == 0:
		return k == string(key)
	case len(end) == 1 && end[0] == 0:
		return k >= string(key)
	}
	return k >= string(key) && k < string(end)
}

// cover must return true if and only if every key of the requested range is in some permission. All
// bounds are single letters and all permissions are ranges, so checking one key per letter is
// enough.
func TestPermissionRangeCheckMatchesBruteForceCheck(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		draw := func(what string, points bool) (key, end []byte) {
			a := rapid.IntRange(0, modelKeys-1).Draw(t, what+" from")
			switch rapid.IntRange(0, 2).Draw(t, what+" kind") {
			case 0:
				if points {
					return modelKey(a), nil
				}
			case 1:
				return modelKey(a), []byte{0}
			}
			b := rapid.IntRange(a+1, modelKeys).Draw(t, what+" to")
			return modelKey(a), modelKey(b)
		}
		var all []interval
		permitted := map[int]bool{}
		beyond := false
		for i := range rapid.IntRange(0, 6).Draw(t, "permissions") {
			key, end := draw(fmt.Sprint("permission ", i), false)
			all = append(all, intervalOf(key, end))
			for k := range modelKeys {
				permitted[k] = permitted[k] || inRange(k, key, end)
			}
			beyond = beyond || (len(end) == 1 && end[0] == 0)
		}
		r := newRanges(all)
		for i := 1; i < len(r); i++ {
			if r[i-1].end == nil || string(r[i-1].end) >= string(r[i].start) {
				t.Fatalf("intervals %q and %q overlap or touch", r[i-1], r[i])
			}
		}
		key, end := draw("request", true)
		want := true
		for k := range modelKeys {
			want = want && (!inRange(k, key, end) || permitted[k])
		}
		if len(end) == 1 && end[0] == 0 {
			want = want && beyond
		}
		if got := r.cover(key, end); got != want {
			t.Fatalf("%q to %q in %q: %v, want %v", key, end, r, got, want)
		}
	})
}

func TestSingleKeyPermissionCoversOnlyThatKey(t *testing.T) {
	r := newRanges([]interval{intervalOf([]byte("k"), nil)})
	for _, c := range []struct {
		key, end string
		want     bool
	}{
		{"k", "", true}, {"k", "k\x00", true}, {"k", "l", false}, {"k\x00", "", false}, {"j", "", false}, {"k", "\x00", false},
	} {
		if got := r.cover([]byte(c.key), []byte(c.end)); got != c.want {
			t.Errorf("%q to %q: %v", c.key, c.end, got)
		}
	}
}

func TestInvalidImportedPermissionsGrantNothing(t *testing.T) {
	user := &kvdpb.AuthUser{Name: "guest", Roles: []string{"guest"}}
	state, err := authstate.FromProto(&kvdpb.AuthState{Revision: 1, Users: []*kvdpb.AuthUser{user}, Roles: []*kvdpb.AuthRole{{
		Name: "guest", Permissions: []*kvdpb.AuthPermission{
			{Type: kvdpb.AuthPermission_READWRITE, RangeEnd: []byte{0}},
			{Type: kvdpb.AuthPermission_READWRITE, RangeEnd: []byte("z")},
			{Type: 7, Key: []byte("a"), RangeEnd: []byte("z")},
			{Type: kvdpb.AuthPermission_READWRITE, Key: []byte("k"), RangeEnd: []byte("b")},
			{Type: kvdpb.AuthPermission_READ, Key: []byte("k"), RangeEnd: []byte("l")},
		},
	}}})
	require.NoError(t, err)
	require.Equal(t, &permissions{read: ranges{{[]byte("k"), []byte("l")}}}, NewRules(state).compile(user))
}
