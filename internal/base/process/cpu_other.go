//go:build !unix

package process

import "time"

// CPUTime is the processor time that this process has used; zero if unknown.
func CPUTime() time.Duration { return 0 }
