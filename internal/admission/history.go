package admission

import (
	"context"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/internal/request/reqctx"
)

// ForHistory returns the context for a client's read of history. It hides compacted revisions
// unless the caller has the root role: etcd's users expect that a compaction makes values
// unreadable, also for users who get access later.
//
// Call it within auth.Service.Run or RunKV, so that it is repeated if the users and roles were outdated.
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
