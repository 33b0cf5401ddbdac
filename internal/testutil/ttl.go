package testutil

import "time"

// TTLLeft returns the lowest TTL that a lease can report now, if it was granted or renewed for ttl
// seconds after since. Unlike a fixed margin, that bound holds on a busy machine too.
func TTLLeft(ttl int64, since time.Time) int64 {
	return int64((time.Duration(ttl)*time.Second - time.Since(since)) / time.Second)
}
