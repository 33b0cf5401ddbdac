package metrics

import (
	"time"

	"github.com/kvd-io/kvd/internal/base/histogram"
)

// LeaseStats holds the lease metrics since the member started.
type LeaseStats struct {
	// Granted, Revoked, Renewed and Expired count the lease operations on this member.
	Granted, Revoked, Renewed, Expired uint64
	// TTLs are the times to live that leases were granted with.
	TTLs histogram.Snapshot
}

// The buckets of the lease TTL histogram are the same as etcd's: from 1 second to 3 months.
const (
	lowestTTL  = time.Second
	ttlBuckets = 24
)
