package admission

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/admission/check"
	"github.com/kvd-io/kvd/admission/limit"
	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/internal/reqctx"
)

// Control decides whether and when the requests of one cluster's clients may run. A Control may be
// copied, and all copies use the same limits and budgets.
type Control struct {
	// Auth and Limiter may be nil if the Control only reserves memory and concurrency slots.
	Auth    *auth.Service
	Limiter *limit.Limiter
	// TenantLimit is the name of the rate limit that the host cluster imposes on a tenant.
	TenantLimit string
	Guard       Guard
	// Responses is the cluster's memory budget for responses. It is used only through a Request.
	Responses *memlimit.Share
	// Tenant limits a tenant's concurrent requests, and Memory is the tenant's memory budget. Both
	// are nil for the host cluster.
	Tenant *Tenant
	Memory *memlimit.Budget
}

// Guard rejects the writes that an alarm or a lack of disk space rules out.
type Guard interface {
	// Change admits a request that changes data or history. It returns etcd's ErrCorrupt while the
	// alarm CORRUPT is active.
	Change() error
	// Grow admits a request that stores about the given number of bytes. It returns etcd's
	// ErrNoSpace if there is no space.
	Grow(ctx context.Context, bytes int) error
}

// User returns the name of the caller, or "" if there is none. It is for logs and accounting; no
// permission may depend on it.
func (c *Control) User(ctx context.Context) string {
	if c.Auth.Off() {
		return ""
	}
	name, _ := c.Auth.CallerName(ctx, c.Auth.Rules())
	return name
}

// RunKV calls do if the caller may make a request of the KV service.
func (c *Control) RunKV(ctx context.Context, req proto.Message, do func(context.Context) error) error {
	if c.Auth.Off() {
		// The shard's owner can learn that authentication was enabled before this member does. It
		// then rejects the request, which must run again with a permission check.
		if err := do(ctx); !auth.IsOld(err) {
			return err
		}
	}
	check := func(caller *auth.Caller) error { return caller.KV(req, c.Auth.KeysOf(ctx)) }
	if mayWrite(req) {
		// This member may have learned of a fence after CheckAlarms. The sequencer rejects only
		// requests that write, so a failed compare would still return the old cluster's data.
		return c.Auth.Run(ctx, check, func(ctx context.Context) error {
			if auth.Fenced(ctx) {
				return rpctypes.ErrGRPCCorrupt
			}
			return do(ctx)
		})
	}
	if r, ok := req.(*pb.RangeRequest); !ok || !r.Serializable {
		return c.Auth.Run(ctx, check, do)
	}
	return c.Auth.Run(reqctx.AllowWithoutQuorum(ctx), check, func(ctx context.Context) error {
		if err := c.Auth.Fresh(); err != nil {
			return err
		}
		return do(ctx)
	})
}

// errStreamOutdated ends a stream of keys after users or roles have changed. Its text differs from
// the errors that auth.IsOld recognizes as retryable, so that RunKV does not restart the stream.
var errStreamOutdated = status.Error(codes.Unavailable, "kvd: users or roles changed while the keys were being streamed: repeat the request")

// StreamKV streams the keys of a range from the function read to the function send, subject to the
// caller's permissions and the rate limits. RunKV retries a request whose error says that users or
// roles have changed. If the stream has already sent keys, the client would get them twice, so
// StreamKV returns errStreamOutdated instead.
func (c *Control) StreamKV(ctx context.Context, req *pb.RangeRequest, read RangeReader, send func(*pb.RangeResponse) error) error {
	return c.RunKV(ctx, req, func(ctx context.Context) error {
		bill, err := c.Limit(ctx, req, 0, limit.QueueTimeout)
		if err != nil {
			return err
		}
		sent := false
		err = read(ctx, req, func(m *pb.RangeResponse) error {
			sent = true
			ChargeResponse(bill, m)
			return send(m)
		})
		if sent && auth.IsOld(err) {
			return errStreamOutdated
		}
		return err
	})
}

// RangeReader reads the keys of a range, and passes them to send in chunks.
type RangeReader func(ctx context.Context, req *pb.RangeRequest, send func(*pb.RangeResponse) error) error

// CheckAlarms returns an error if an alarm or a lack of disk space forbids a KV request of the
// given size. As in etcd, reads continue during any alarm, and deletions need no space.
func (c *Control) CheckAlarms(ctx context.Context, req proto.Message, size int) error {
	if !mayWrite(req) {
		return nil
	}
	_, put := req.(*pb.PutRequest)
	txn, _ := req.(*pb.TxnRequest)
	if err := c.Guard.Change(); err != nil || (!put && !check.Puts(txn)) {
		return err
	}
	return c.Guard.Grow(ctx, size)
}

// ForHistory returns the context for a client's read of history. It hides compacted revisions
// unless the caller has the root role: etcd's users expect that a compaction makes values
// unreadable, also for users who get access later.
//
// Call it within auth.Service.Run or RunKV, so that it is repeated if the users and roles were
// outdated.
func (c *Control) ForHistory(ctx context.Context) context.Context {
	root := true // Run calls no check if authentication was never enabled
	err := c.Auth.Run(ctx, func(caller *auth.Caller) error {
		root = caller.Root() == nil
		return nil
	}, func(context.Context) error { return nil })
	if err != nil || !root {
		return reqctx.HideCompacted(ctx)
	}
	return ctx
}
