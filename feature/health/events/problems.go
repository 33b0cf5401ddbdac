package events

import (
	"fmt"
	"hash/fnv"
	"regexp"
	"slices"
	"time"

	"github.com/kvd-io/kvd/internal/eventlog"
	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// problemID identifies a problem for as long as it lasts. Its text changes, so it is not included.
type problemID struct {
	kind            kvdpb.Problem_Kind
	member, subject uint64
}

// severalPerMember lists the kinds of which one member, or the cluster, can have several problems
// at once. Their remedies tell them apart, because they name the file, the tenant or the link.
var severalPerMember = []kvdpb.Problem_Kind{
	kvdpb.Problem_CERTIFICATE_ENDS, kvdpb.Problem_TENANT_IN_TROUBLE, kvdpb.Problem_OPERATION_STALLED,
	kvdpb.Problem_LINK_BROKEN, kvdpb.Problem_DISK_SLOW,
}

func identify(p *kvdpb.Problem) problemID {
	id := problemID{kind: p.Kind, member: p.MemberId}
	if p.Kind == kvdpb.Problem_BACKUP_BEHIND {
		id.member = 0 // the problem continues when another member takes over the backup
	}
	if slices.Contains(severalPerMember, p.Kind) {
		sum := fnv.New64a()
		fmt.Fprint(sum, p.Advice, p.Command)
		id.subject = sum.Sum64()
	}
	return id
}

// problemRecord is a problem's last event, with the time of the event that began the problem.
type problemRecord struct {
	*kvdpb.ClusterEvent
	began time.Time
}

// problemEvents returns the last event of each problem. The log is the only record of which
// problems have begun, so another member can end them.
func (n *Node) problemEvents() (last map[problemID]problemRecord, order []problemID) {
	last = map[problemID]problemRecord{}
	req := &kvdpb.EventListRequest{Limit: eventlog.MaxListed, Kinds: []kvdpb.ClusterEvent_Kind{kvdpb.ClusterEvent_PROBLEM}}
	for _, e := range slices.Backward(n.cfg.Log.List(req).Events) {
		if e.Problem == nil { // a copy from an older release
			continue
		}
		id := problemID{e.Problem.Kind, e.MemberId, e.Problem.Subject}
		r, known := last[id]
		if !known {
			order = append(order, id)
		}
		if !r.lasts() {
			r.began = time.UnixMicro(e.UnixMicros)
		}
		if e.Problem.Sequence >= r.GetProblem().GetSequence() {
			last[id] = problemRecord{e, r.began}
		}
	}
	return last, order
}

func (r problemRecord) lasts() bool { return r.ClusterEvent != nil && !r.Problem.Ended }

// elapsed matches the words for how long a problem has lasted so far, such as ", for 8 seconds".
var elapsed = regexp.MustCompile(`,? for (\d+ (second|minute|hour|day)s?|(\d+[hms])+)\b`)

// end returns the event that ends a problem. It omits the durations of the problem's first moments.
func (r problemRecord) end() *kvdpb.ClusterEvent {
	e := &kvdpb.ClusterEvent{Message: "ended: " + elapsed.ReplaceAllString(r.Message, ""), Shards: r.Shards}
	if lasted := time.Since(r.began).Round(time.Second); lasted > 0 { // another member's clock may be ahead
		e.Reason = fmt.Sprintf("it was reported for %v", lasted)
	}
	return e
}

// RecordProblems records the problems of a status that have begun, spread to more shards or ended.
// A change is recorded when the second status in a row shows it, so that a handover or one slow
// response leaves no event. The result reports whether a change awaits that confirmation.
//
// RecordProblems and ForgetProblems must not be called concurrently.
func (n *Node) RecordProblems(s *kvdpb.StatusResponse) (unconfirmed bool) {
	last, order := n.problemEvents()
	before, current := n.unconfirmed, map[problemID]bool{}
	n.unconfirmed = map[problemChange]bool{}
	record := func(id problemID, ended bool, shards uint32, e *kvdpb.ClusterEvent) {
		if change := (problemChange{id, ended}); !before[change] {
			n.unconfirmed[change] = true
			return
		}
		e.Kind, e.MemberId = kvdpb.ClusterEvent_PROBLEM, id.member
		e.Problem = &kvdpb.ProblemChange{
			Kind: id.kind, Subject: id.subject, Sequence: last[id].GetProblem().GetSequence() + 1, Ended: ended, ShardCount: shards,
		}
		n.cfg.Log.Record(e)
	}
	for _, p := range s.Problems {
		id := identify(p)
		if current[id] || !judges(s, id) {
			continue
		}
		current[id] = true
		if e := last[id]; !e.lasts() || p.ShardCount > e.Problem.ShardCount {
			record(id, false, p.ShardCount, &kvdpb.ClusterEvent{Message: p.What, Shards: p.Shards, Warning: true})
		}
	}
	for _, id := range order {
		if e := last[id]; e.lasts() && !current[id] && judges(s, id) && !lacksReport(s, id) {
			record(id, true, 0, e.end())
		}
	}
	return len(n.unconfirmed) > 0
}

// problemChange is the start or the end of a problem.
type problemChange struct {
	problemID
	ended bool
}

// ForgetProblems discards the changes that await confirmation. Call it while another member records
// the problems.
func (n *Node) ForgetProblems() { n.unconfirmed = nil }

// judges reports whether a status is evidence for or against a problem. A member without quorum may
// itself be cut off, so it judges only the members that it reaches.
func judges(s *kvdpb.StatusResponse, id problemID) bool {
	return replication.IsQuorum(s.VotersUp, s.Voters) || memberIn(s, id.member).GetUp()
}

// lacksReport reports whether a problem may be missing from a status only because its member has
// sent no report.
func lacksReport(s *kvdpb.StatusResponse, id problemID) bool {
	switch id.kind {
	case kvdpb.Problem_MEMBER_DOWN, kvdpb.Problem_MEMBER_SILENT, kvdpb.Problem_MEMBER_NEVER_STARTED,
		kvdpb.Problem_ALARM_NO_SPACE, kvdpb.Problem_ALARM_CORRUPT:
		return false
	case kvdpb.Problem_NO_MAJORITY:
		return !replication.IsQuorum(s.VotersUp, s.Voters) && s.MemberId == id.member
	}
	m := memberIn(s, id.member)
	return m != nil && m.Report == nil
}

func memberIn(s *kvdpb.StatusResponse, id uint64) *kvdpb.MemberStatus {
	if i := slices.IndexFunc(s.Members, func(m *kvdpb.MemberStatus) bool { return m.MemberId == id }); i >= 0 {
		return s.Members[i]
	}
	return nil
}

// RecordOutage records that the cluster served no clients until ended, because all members were
// down. No member's process is older than restarted. lastWrite is when this member's previous
// process last wrote to its Raft log.
func (n *Node) RecordOutage(lastWrite, restarted, ended time.Time) {
	began := n.lastActivity(restarted)
	if lastWrite.After(began) && lastWrite.Before(ended) {
		began = lastWrite
	}
	last, _ := n.problemEvents()
	sequence := last[problemID{kind: kvdpb.Problem_ALL_MEMBERS_DOWN}].GetProblem().GetSequence()
	record := func(at time.Time, ended bool, message, reason string) {
		sequence++
		n.cfg.Log.RecordAt(at, &kvdpb.ClusterEvent{
			Kind: kvdpb.ClusterEvent_PROBLEM, Warning: true, Message: message, Reason: reason,
			Problem: &kvdpb.ProblemChange{Kind: kvdpb.Problem_ALL_MEMBERS_DOWN, Sequence: sequence, Ended: ended},
		})
	}
	const what = "all members are down"
	reason := ""
	if !began.IsZero() {
		record(began.Add(time.Microsecond), false, what, "the outage began at or after this time of the last recorded activity")
		reason = fmt.Sprintf("the outage lasted up to %v", ended.Sub(began).Truncate(time.Second)+time.Second)
	}
	record(ended, true, "ended: "+what, reason)
}

// lastActivity returns the time of the newest event until a given time, or zero. It skips the
// starts of members, which are recorded before their uptime begins.
func (n *Node) lastActivity(until time.Time) time.Time {
	for _, e := range n.cfg.Log.List(&kvdpb.EventListRequest{Limit: eventlog.MaxListed, UntilUnixMicros: until.UnixMicro()}).Events {
		if !e.GetRunning() {
			return time.UnixMicro(e.UnixMicros)
		}
	}
	return time.Time{}
}
