package config

import (
	"fmt"
	"math"
	"strconv"
	"time"
)

// AutoCompaction returns how much history automatic compaction retains: a duration in "periodic"
// mode, or a number of revisions in "revision" mode. Both are 0 if it is disabled. As in etcd, a
// number without a unit means hours in periodic mode.
func (c *Config) AutoCompaction() (period time.Duration, revisions int64, err error) {
	n, err := strconv.ParseInt(c.AutoCompactionRetention, 10, 64)
	if err != nil {
		if other, bad := strconv.ParseInt(c.AutoCompactionRetention, 0, 64); bad == nil { // accept 0x10 and 1_000, as YAML does
			n, err = other, nil
		}
	}
	switch {
	case err == nil && n >= 0 && c.AutoCompactionMode == "revision":
		return 0, n, nil
	case err == nil && n >= 0 && n <= math.MaxInt64/int64(time.Hour):
		return time.Duration(n) * time.Hour, 0, nil
	case err != nil && c.AutoCompactionMode != "revision":
		if period, err = time.ParseDuration(c.AutoCompactionRetention); err == nil && period >= 0 {
			return period, 0, nil
		}
	}
	valid := "a duration in hours, minutes or seconds, such as 24h or 30m"
	if c.AutoCompactionMode == "revision" {
		valid = "a number of revisions, such as 10000, because auto-compaction-mode is revision"
	}
	return 0, 0, fmt.Errorf("error parsing CompactionRetention: invalid %q: auto-compaction-retention takes %s", c.AutoCompactionRetention, valid)
}
