package auth

import (
	"context"

	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/shard/ownership"
)

type markKey struct{}

// mark is stored in the context of an authorized request. It records how the request was
// authorized.
type mark struct {
	// version is the auth version under which the request's permissions were checked.
	version uint64
	// user is the name of the authenticated user, or empty if there is none.
	user string
}

func withMark(ctx context.Context, m mark) context.Context {
	return context.WithValue(ctx, markKey{}, m)
}

func markOf(ctx context.Context) mark {
	m, _ := ctx.Value(markKey{}).(mark)
	return m
}

// Exempt returns a context for one of kvd's internal requests, which are exempt from permission
// checks.
func Exempt(ctx context.Context) context.Context {
	return withMark(ctx, mark{version: ownership.AuthExempt})
}

// Version returns the version of the users and roles under which a request was authorized. Callers
// pass it to the shard in shard.Request.Auth. It is zero if authentication was disabled.
func Version(ctx context.Context) uint64 { return markOf(ctx).version }

// IsOld reports whether an error means that a request was not executed because it was authorized
// under an outdated auth version.
func IsOld(err error) bool {
	if err == nil {
		return false
	}
	st, ok := status.FromError(err)
	return ok && st.Message() == oldText
}

var oldText = status.Convert(ownership.ErrOldAuth).Message()
