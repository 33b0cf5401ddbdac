package config

import (
	"fmt"
	"time"
)

// adjust corrects out-of-range settings and adds a warning for each. If etcd accepts a value but
// does not honor it, adjust substitutes the value that etcd effectively uses. If etcd honors a
// value that kvd cannot, adjust substitutes the nearest supported value.
func (c *Config) adjust() {
	if c.MaxRequestBytes > MaxWriteBytes {
		c.warn("max-request-bytes", fmt.Sprintf(
			"writes larger than %d MiB are still rejected, because each write must fit into one raft log entry", MaxWriteBytes>>20))
		c.MaxRequestBytes = min(c.MaxRequestBytes, maxRequestBytes)
	}
	if c.SnapshotCount == 0 {
		c.warn("snapshot-count", fmt.Sprintf("0 means the default, %d", defaultSnapshotCount))
		c.SnapshotCount = defaultSnapshotCount
	}
	if c.BcryptCost < minBcryptCost || c.BcryptCost > maxBcryptCost {
		c.warn("bcrypt-cost", fmt.Sprintf("%d is not between %d and %d; using the default, %d",
			c.BcryptCost, minBcryptCost, maxBcryptCost, defaultBcryptCost))
		c.BcryptCost = defaultBcryptCost
	}
	if c.Metrics != "basic" && c.Metrics != "extensive" {
		c.warn("metrics", fmt.Sprintf("%q is neither basic nor extensive; using basic", c.Metrics))
		c.Metrics = "basic"
	}
	if c.logger == "capnslog" {
		c.warn("logger", "kvd does not have capnslog, the logger of etcd 3.4; using zap")
		c.logger = "zap"
	}
	if c.MaxLearners < 0 {
		c.warn("max-learners", "a negative number allows no learners")
		c.MaxLearners = 0
	}
	for _, limit := range []struct {
		flag  string
		value *time.Duration
	}{
		{"grpc-keepalive-min-time", &c.GRPCKeepAliveMinTime},
		{"grpc-keepalive-interval", &c.GRPCKeepAliveInterval},
		{"grpc-keepalive-timeout", &c.GRPCKeepAliveTimeout},
		{"watch-progress-notify-interval", &c.WatchProgressNotifyInterval},
		{"warning-unary-request-duration", &c.WarningUnaryRequestDuration},
	} {
		if *limit.value < 0 {
			c.warn(limit.flag, "a negative duration is treated as 0")
			*limit.value = 0
		}
	}
}
