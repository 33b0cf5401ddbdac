package config

import (
	"fmt"
	"strings"
)

// sharedNames lists the settings that should be equal on all members, because the cluster's
// behavior otherwise depends on which member leads or receives a request.
var sharedNames = []string{
	"auto-compaction-retention", "auto-compaction-mode", "quota-backend-bytes", "max-request-bytes", "max-txn-ops",
	"heartbeat-interval", "election-timeout", "read-mode", "strict-reconfig-check", "max-learners",
	"corrupt-check-time", "watch-progress-notify-interval",
	"client-cert-auth", "auth-token", "auth-token-ttl", "bcrypt-cost",
	"tenant-domain", "tenant-ports", "tenant-allow-host-access",
}

// Shared returns the settings that should be equal on all members, by flag name. The values are
// meant for comparison and display: equivalent spellings give the same text, and parts that may
// differ between machines are left out.
func (c *Config) Shared() map[string]string {
	table, values := named(c.options()), map[string]string{}
	for _, name := range sharedNames {
		values[name] = table[name].value.String()
	}
	switch period, revisions, _ := c.AutoCompaction(); { // an invalid value prevents the start
	case period > 0:
		values["auto-compaction-retention"] = period.String()
	case revisions > 0:
		values["auto-compaction-retention"] = fmt.Sprintf("%d revisions", revisions)
	default:
		values["auto-compaction-retention"] = "off"
	}
	values["auto-compaction-mode"] = "" // part of the retention
	values["auth-token"], _, _ = strings.Cut(c.AuthToken, ",")
	values["tenant-ports"] = fmt.Sprintf("%d ports", c.Tenants.Ports())
	if c.QuotaBackendBytes <= 0 {
		values["quota-backend-bytes"] = "no quota"
	}
	return values
}
