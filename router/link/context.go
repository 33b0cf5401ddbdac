package link

import (
	"context"
	"sync"
	"time"

	"github.com/kvd-io/kvd/internal/memlimit"
)

// Context is the context of a request that another member has forwarded. Most requests finish
// without calling Done, so the channel and the timer are created lazily.
type Context struct {
	deadline time.Time
	// Limit, if not nil, limits the size of the response.
	Limit *memlimit.Limit

	mu    sync.Mutex
	done  chan struct{}
	timer *time.Timer
	err   error
}

// SetTimeout sets the deadline, unless timeout is 0. Call it before the context is used.
func (c *Context) SetTimeout(timeout time.Duration) {
	if timeout > 0 {
		c.deadline = time.Now().Add(timeout)
	}
}

// Deadline implements context.Context.
func (c *Context) Deadline() (time.Time, bool) { return c.deadline, !c.deadline.IsZero() }

// Value implements context.Context.
func (c *Context) Value(key any) any {
	if key == (memlimit.Key{}) && c.Limit != nil {
		return c.Limit
	}
	return nil
}

// Done implements context.Context.
func (c *Context) Done() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.done == nil {
		c.done = make(chan struct{})
		if c.err != nil {
			close(c.done)
		} else if !c.deadline.IsZero() {
			c.timer = time.AfterFunc(time.Until(c.deadline), func() { c.end(context.DeadlineExceeded) })
		}
	}
	return c.done
}

// Err implements context.Context.
func (c *Context) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err == nil && !c.deadline.IsZero() && !time.Now().Before(c.deadline) {
		c.endLocked(context.DeadlineExceeded)
	}
	return c.err
}

func (c *Context) cancel() { c.end(context.Canceled) }

func (c *Context) end(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.endLocked(err)
}

func (c *Context) endLocked(err error) {
	if c.err != nil {
		return
	}
	c.err = err
	if c.done != nil {
		close(c.done)
	}
	if c.timer != nil {
		c.timer.Stop()
	}
}
