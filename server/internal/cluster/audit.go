package cluster

import (
	"context"
	"fmt"

	"github.com/kvd-io/kvd/internal/audit"
)

// AuditOwnChange records a membership change that this member has made without a client's call.
// action is the name of the method with which a client would make the change.
func (c *Cluster) AuditOwnChange(action string, member uint64) {
	audit.Log(context.Background(), c.Log, audit.Entry{Action: "Cluster/" + action, Target: fmt.Sprintf("%x", member), Member: c.Config.Name})
}
