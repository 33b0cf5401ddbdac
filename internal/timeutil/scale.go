package timeutil

import "time"

// defaultElection is the election timeout that the timeout constants are chosen for.
const defaultElection = time.Second

// ScaleTimeout returns timeout multiplied by the ratio of election to the default election timeout.
// It never shortens a timeout, so a zero election leaves it unchanged.
//
// Operators raise --election-timeout for distant members or slow disks. Every timeout that waits
// for a round trip or a sync must grow with it, or the cluster elects leaders that cannot serve.
func ScaleTimeout(timeout, election time.Duration) time.Duration {
	if election <= defaultElection {
		return timeout
	}
	return timeout * (election / time.Millisecond) / (defaultElection / time.Millisecond)
}
