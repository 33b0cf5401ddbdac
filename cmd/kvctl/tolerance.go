package main

import (
	"fmt"
	"io"

	"github.com/kvd-io/kvd/internal/store/replication"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// showTolerance writes the status rows about fault tolerance. Older members do not report it.
func showTolerance(w io.Writer, s *kvdpb.StatusResponse) {
	t := s.FaultTolerance
	switch {
	case t == nil:
		return
	case s.VotersUp <= s.Voters/2:
		fmt.Fprintln(w, "Quorum\tlost")
		return
	}
	fmt.Fprintf(w, "Quorum\tsurvives %s", many(t.Failures, "member failure"))
	if t.TenantFailures != nil {
		fmt.Fprintf(w, "; tenants survive %d", *t.TenantFailures)
	}
	if t.Advice != "" {
		fmt.Fprintf(w, "; etcd with as many members survives %d\n\t%s", t.EtcdFailures, oneLine(t.Advice))
	}
	if t.Command != "" {
		fmt.Fprintf(w, ":\n\t%s", oneLine(t.Command))
	}
	fmt.Fprintln(w)
}

// lostTolerance returns a warning if the destination of a migration survives fewer member failures
// than etcd would, and "" otherwise. It compares with two etcd clusters: one of the source's size,
// and one of the destination's size.
func (p *movePlan) lostTolerance() string {
	t := p.Standby.Tolerance
	if t == nil {
		return ""
	}
	text := "the destination survives " + many(t.Failures, "member failure")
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
