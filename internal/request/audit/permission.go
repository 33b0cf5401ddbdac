package audit

import (
	"bytes"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// maxKeyBytes limits how much of a key a line shows.
const maxKeyBytes = 256

// Permission describes the permission that a request grants or revokes. It returns an empty string
// for other requests.
func Permission(req any) string {
	switch r := req.(type) {
	case *pb.AuthRoleGrantPermissionRequest:
		if r.Perm != nil {
			return r.Perm.PermType.String() + " " + describeKeys(r.Perm.Key, r.Perm.RangeEnd)
		}
	case *pb.AuthRoleRevokePermissionRequest:
		return describeKeys(r.Key, r.RangeEnd)
	}
	return ""
}

func describeKeys(key, end []byte) string {
	last := len(key) - 1
	switch open := string(end) == "\x00"; {
	case len(end) == 0:
		return "key " + quoteKey(key)
	case open && string(key) <= "\x00":
		return "all keys"
	case open:
		return "from key " + quoteKey(key)
	case len(end) == len(key) && bytes.Equal(key[:last], end[:last]) && int(end[last]) == int(key[last])+1:
		return "prefix " + quoteKey(key)
	}
	return fmt.Sprintf("range [%s, %s)", quoteKey(key), quoteKey(end))
}

func quoteKey(key []byte) string {
	if len(key) > maxKeyBytes {
		return fmt.Sprintf("%q...", key[:maxKeyBytes])
	}
	return fmt.Sprintf("%q", key)
}
