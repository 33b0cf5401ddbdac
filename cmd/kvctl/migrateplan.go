package main

import (
	"cmp"
	"fmt"

	"github.com/kvd-io/kvd/version"
)

// Copy throughput on two busy cores, with the members on the same machine as the source.
const (
	keysPerSecond  = 20_000
	bytesPerSecond = 20 << 20
	// growth is the disk space of a copy relative to the source's used pages, including logs and
	// tables that are not yet deleted.
	growth = 3
)

// judge estimates the duration of the copy, and lists differences and obstacles.
func (p *movePlan) judge() {
	s, b := &p.Source, &p.Standby
	p.Seconds = float64(s.Keys)/keysPerSecond + float64(s.InUse)/bytesPerSecond
	p.Against, p.Differs = []string{}, []string{}
	against := func(format string, args ...any) { p.Against = append(p.Against, fmt.Sprintf(format, args...)) }
	differs := func(format string, args ...any) { p.Differs = append(p.Differs, fmt.Sprintf(format, args...)) }

	switch {
	case b.Succeeded != "" && b.Succeeded == s.Cluster:
		against("the cutover to this cluster is already complete: to roll back, run `%s`", p.cluster.Command("migrate back"))
		return
	case b.Standby && b.Follows != s.Cluster:
		against("the destination is already a standby of %s: use a new cluster", b.OtherSource)
	case b.Written:
		against("the destination has been written to: use a new cluster")
	}
	if b.Level < uint32(version.Level2) {
		why := cmp.Or(b.HeldBack, "the level will be raised within seconds")
		against("the destination is at level %d, and a standby needs level %d (%s): see `%s`",
			b.Level, version.Level2, why, p.cluster.Command("cluster versions"))
	}
	for _, problem := range b.Problems {
		against("the destination is unhealthy: %s: see `%s`", problem, p.cluster.Command("status"))
	}
	if need := growth * s.InUse; b.Free >= 0 && b.Free < need {
		against("a destination member has %s of free disk space, but the copy may need %s: give it a larger disk",
			showSize(b.Free), showSize(need))
	}
	if p.DirFree >= 0 && p.DirFree < s.Bytes {
		against("%s has %s of free disk space, but the snapshot needs %s: choose another directory with --dir",
			p.Dir, showSize(p.DirFree), showSize(s.Bytes))
	}
	for _, alarm := range s.Alarms {
		against("the source has an active %s alarm: fix the cause, then run `etcdctl alarm disarm`", alarm)
	}
	if s.Closed {
		against("the source's writes are stopped: it has already been migrated, or a cutover was interrupted; "+
			"after an interrupted cutover, run `%s` against its standby", p.cluster.Command("migrate abort"))
	}

	if lost := p.lostTolerance(); lost != "" {
		differs("%s", lost)
	}
	for _, endpoint := range s.Silent {
		differs("%s does not respond: the migration continues without this endpoint", endpoint)
	}
	if s.Beginning > 1 && float64(s.Revision-s.Beginning) < s.WritesPerSecond*p.Seconds {
		differs("the source's history is too short to cover the copy: keys that change during the copy are copied again afterward")
	}
	if s.Auth {
		differs("users, passwords and roles are copied, and take effect in the destination as soon as the copy is complete; " +
			"clients must log in again after the cutover")
	}
	if s.OldAuth {
		differs("the source is older than etcd 3.5: changes to users and roles after the initial copy are not migrated")
	}
	if s.Kvd {
		differs("the source is kvd: the pause is longer by 8 s, the time that its requests may take to finish")
	}
	differs("clients must use the new endpoints, or you can run `kvd proxy` at the old ones, which also hides the pause")
}
