package cluster

import (
	"context"
	"fmt"

	"github.com/kvd-io/kvd/internal/request/audit"
)

// AuditOwnChange writes an audit log entry for a membership change that this member made on its
// own, without a client request. action is the name of the RPC with which a client would make the
// same change.
func (c *Cluster) AuditOwnChange(action string, member uint64) {
	audit.Log(context.Background(), c.Log, audit.Entry{Action: "Cluster/" + action, Target: fmt.Sprintf("%x", member), Member: c.Config.Name})
}
