package cli

import (
	"fmt"

	"github.com/kvd-io/kvd/internal/cli/output"
	"github.com/kvd-io/kvd/internal/store/replication"
)

// lostTolerance returns a warning if the destination of a migration survives fewer member failures
// than etcd would, and "" otherwise. It compares with two etcd clusters: one of the source's size,
// and one of the destination's size.
func (p *movePlan) lostTolerance() string {
	t := p.Standby.Tolerance
	if t == nil {
		return ""
	}
	text := "the destination survives " + output.Count(t.Failures, "member failure")
	if source := replication.Tolerates(p.Source.Voters); source > int(t.EtcdFailures) {
		remedy := "add members to the destination"
		if p.cluster != "" {
			remedy = "a tenant needs a host cluster with five members and five replicas to survive two"
		}
		return fmt.Sprintf("%s, but etcd with the source's %d voting members survives %d: %s; check the result with `%s`",
			text, p.Source.Voters, source, remedy, p.cluster.Command("status"))
	}
	if t.Advice == "" || t.Failures >= t.EtcdFailures {
		return ""
	}
	text += fmt.Sprintf(", but etcd with as many members survives %d; %s", t.EtcdFailures, t.Advice)
	if t.Command != "" {
		text += " `" + t.Command + "`"
	}
	return text
}
