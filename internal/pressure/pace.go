package pressure

import (
	"context"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// Pace decides how long one kind of background work rests between its steps, so that it leaves CPU
// time and disk bandwidth for requests. Each job states the share of time that it may work.
//
// Work that requests wait for, such as flushes and log writes, must not be paced.
type Pace struct {
	// Idle is the share of time that the job may work, above 0 and up to 1. Busy, if not 0,
	// replaces it while the process is short of CPU, disk or memory.
	Idle, Busy float64
	// MinRest and MaxRest bound each rest. Zero means no bound.
	MinRest, MaxRest time.Duration
}

// Rest returns how long to rest after a step that took the given time.
func (p Pace) Rest(worked time.Duration) time.Duration {
	return p.rest(worked, worked > 0 && p.Busy > 0 && Short())
}

// Wait rests after a step that took the given time. It returns false if ctx ends first.
func (p Pace) Wait(ctx context.Context, worked time.Duration) bool {
	return timeutil.Sleep(ctx, p.Rest(worked))
}

func (p Pace) rest(worked time.Duration, short bool) time.Duration {
	share := p.Idle
	if short {
		share = p.Busy
	}
	rest := max(time.Duration(float64(worked)/share)-worked, p.MinRest)
	if p.MaxRest > 0 {
		return min(rest, p.MaxRest)
	}
	return rest
}
