package health

import (
	"fmt"
	"time"

	"al.essio.dev/pkg/shellescape"
)

// span formats a duration in the largest unit in which it is at least 2, such as "90 minutes" or "3
// days".
func span(seconds int64) string {
	d := time.Duration(seconds) * time.Second
	switch {
	case d >= 2*day:
		return fmt.Sprintf("%d days", d/day)
	case d >= 2*time.Hour:
		return fmt.Sprintf("%d hours", d/time.Hour)
	case d >= 2*time.Minute:
		return fmt.Sprintf("%d minutes", d/time.Minute)
	case seconds == 1:
		return "1 second"
	}
	return fmt.Sprintf("%d seconds", seconds)
}

// shardsLack returns "1 shard lacks" or "N shards lack".
func shardsLack(n uint32) string {
	if n == 1 {
		return "1 shard lacks"
	}
	return fmt.Sprintf("%d shards lack", n)
}

// replicasHave returns "1 replica of WHO has" or "N replicas of WHO have".
func replicasHave(n uint32, who string) string {
	if n == 1 {
		return fmt.Sprintf("1 replica of %s has", who)
	}
	return fmt.Sprintf("%d replicas of %s have", n, who)
}

func mebibytes(bytes int64) string { return fmt.Sprintf("%d MiB", bytes>>20) }

// quote quotes a path for use in a shell command, if necessary.
func quote(path string) string { return shellescape.Quote(path) }
