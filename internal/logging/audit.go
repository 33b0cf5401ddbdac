package logging

import (
	"bytes"
	"context"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"

	"github.com/kvd-io/kvd/internal/reqctx"
)

// AuditEntry is one line of the audit log. All lines have the same fields, regardless of the port
// or protocol on which a call arrived.
//
// A line contains names and a status code. It must never contain a value or a password. It must not
// contain an error text either, because an error text could quote a value or a password.
type AuditEntry struct {
	// Action is a gRPC method, such as Auth/UserAdd. Target names what it acted on.
	Action, Target string
	Result         codes.Code
	Caller         reqctx.Caller
	// Permission describes the keys of a permission that was granted or revoked.
	Permission string
	// Member is set if a member performed the action itself, without a client's call. It holds that
	// member's name.
	Member string
	// Tenant is the name of the tenant that the entry is about. It is empty for the host cluster.
	Tenant string
}

// LogAudit writes an entry. It takes the caller's address from ctx.
func LogAudit(ctx context.Context, log *zap.Logger, e AuditEntry) {
	level := zap.InfoLevel
	if e.Result != codes.OK {
		level = zap.WarnLevel
	}
	member := zap.Skip()
	if e.Member != "" {
		member = truncated("member", e.Member)
	}
	permission := zap.Skip()
	if e.Permission != "" {
		permission = zap.String("permission", e.Permission)
	}
	log.Log(level, reqctx.AuditMessage,
		zap.String("action", e.Action), truncated("target", e.Target), permission, zap.Stringer("result", e.Result),
		truncated("user", e.Caller.User), truncated("certificate", e.Caller.Certificate), member,
		zap.Bool("host-administrator", reqctx.IsAdministrator(ctx)), truncated("remote-addr", reqctx.RemoteAddress(ctx)), truncated("tenant", e.Tenant))
}

// truncated returns a log field whose value is cut to 256 characters. Use it for values that a
// client controls.
func truncated(key, value string) zap.Field { return zap.String(key, fmt.Sprintf("%.256s", value)) }

// maxKeyBytes limits how much of a key a line shows.
const maxKeyBytes = 256

// DescribePermission describes the permission that a request grants or revokes. It returns an empty
// string for other requests.
func DescribePermission(req any) string {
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
