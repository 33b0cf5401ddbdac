package logging

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func TestPermissionNamesItsKeys(t *testing.T) {
	long := strings.Repeat("k", maxKeyBytes)
	for _, c := range []struct{ key, end, want string }{
		{"/app/", "/app0", `prefix "/app/"`},
		{"a\n", "", `key "a\n"`},
		{"a", "c", `range ["a", "c")`},
		{"", "c", `range ["", "c")`},
		{"a\xff", "a\x00", `range ["a\xff", "a\x00")`},
		{"m", "\x00", `from key "m"`},
		{"\x00", "\x00", "all keys"},
		{long + "k", "z", `range ["` + long + `"..., "z")`},
	} {
		key, end := []byte(c.key), []byte(c.end)
		require.Equal(t, "READ "+c.want, DescribePermission(&pb.AuthRoleGrantPermissionRequest{Perm: &authpb.Permission{Key: key, RangeEnd: end}}))
		require.Equal(t, c.want, DescribePermission(&pb.AuthRoleRevokePermissionRequest{Key: key, RangeEnd: end}))
	}
	require.Empty(t, DescribePermission(&pb.AuthRoleGrantPermissionRequest{}))
}
