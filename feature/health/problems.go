package health

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/proto/alarmid"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	day = 24 * time.Hour
	// expiryWarning is how long before its expiry a certificate is reported as a problem. A
	// short-lived certificate is reported only in the last 1/soonShare of its lifetime.
	expiryWarning = 30 * day
	soonShare     = 4
)

// findProblems lists the cluster's problems, worst first. It works only from its arguments and
// sends no requests.
func findProblems(s *kvdpb.StatusResponse, k *census, name func(uint64) string) []*kvdpb.Problem {
	j := &problemFinder{s: s, k: k, name: name, to: textutil.CommandTarget(s.Tenant), majority: replication.IsQuorum(s.VotersUp, s.Voters)}
	j.cluster()
	j.shards()
	for _, a := range s.Alarms {
		j.alarm(a)
	}
	for _, m := range s.Members {
		j.member(m)
	}
	j.shortage()
	for _, m := range s.Members {
		j.report(m)
	}
	j.clocks()
	j.backup()
	return j.problems
}

type problemFinder struct {
	s        *kvdpb.StatusResponse
	k        *census
	name     func(uint64) string
	to       textutil.CommandTarget
	majority bool
	problems []*kvdpb.Problem
}

func (j *problemFinder) found(p *kvdpb.Problem) { j.problems = append(j.problems, p) }

// leaveToHosts replaces p's advice with a referral to the host cluster's administrator if this
// cluster is a tenant. A tenant's users cannot start or remove members.
func (j *problemFinder) leaveToHosts(p *kvdpb.Problem) {
	if j.to != textutil.HostCluster {
		p.Advice, p.Command = textutil.ContactHostAdministrator, ""
	}
}

func (j *problemFinder) cluster() {
	switch {
	case !j.majority:
		p := &kvdpb.Problem{
			Kind: kvdpb.Problem_NO_MAJORITY, MemberId: j.s.MemberId,
			What: fmt.Sprintf("quorum is lost: %s reaches %d of %d voting members, which is no majority; "+
				"writes fail and reads can only return stale data",
				j.name(j.s.MemberId), j.s.VotersUp, j.s.Voters),
		}
		j.adviseOnLostCluster(p)
		j.found(p)
	case j.s.LeaderMemberId == 0:
		j.found(&kvdpb.Problem{
			Kind: kvdpb.Problem_NO_LEADER, What: "no leader: an election is in progress, and writes wait until it finishes",
			Advice: j.electionAdvice("an election takes 1 to 2 seconds"), Command: j.to.Command("status"),
		})
	}
}

// withRecoverySignal returns the problems as seen by a member that waits for a recovery. Such a
// member runs no replica, so waiting for an election does not help.
func withRecoverySignal(s *kvdpb.StatusResponse, member string) []*kvdpb.Problem {
	p := &kvdpb.Problem{
		Kind: kvdpb.Problem_NO_LEADER, MemberId: s.MemberId,
		What:    member + " serves no keys and waits for a recovery, because its data directory has the file recovery.signal",
		Advice:  "start all members with this file, review the plan, and run kvctl recover; if the other members have quorum, replace this member instead",
		Command: "kvctl recover --dry-run",
	}
	if s.Tenant != "" {
		p.Advice, p.Command = textutil.ContactHostAdministrator, ""
	}
	others := slices.DeleteFunc(slices.Clone(s.Problems), func(o *kvdpb.Problem) bool { return o.Kind == kvdpb.Problem_NO_LEADER })
	return append([]*kvdpb.Problem{p}, others...)
}

// electionAdvice advises waiting for an election, unless the quorum may depend on a member that
// cannot record its vote or catch up, because its disk hangs or is full.
func (j *problemFinder) electionAdvice(duration string) string {
	if len(j.k.hung) > 0 {
		remedy := "restore the hung disks or start the members that are down"
		if j.to != textutil.HostCluster {
			remedy = textutil.ContactHostAdministrator
		}
		return fmt.Sprintf("no election can finish, because hung disks (%s) leave too few replicas for quorum: %s, and check again",
			strings.Join(j.k.hung, ", "), remedy)
	}
	var down, full []string
	for _, m := range j.s.Members {
		switch {
		case m.Learner || m.Name == "":
		case !m.Up:
			down = append(down, m.Name)
		case slices.ContainsFunc(m.Report.GetDisks(), func(d *kvdpb.DiskRoom) bool { return d.Free < d.Reserve }):
			full = append(full, m.Name)
		}
	}
	if len(down) == 0 || len(full) == 0 {
		return duration + "; check again"
	}
	return fmt.Sprintf("a full disk can block the election, and then reads fail too: restart %s or free up disk space on %s, and check again",
		strings.Join(down, ", "), strings.Join(full, ", "))
}

func (j *problemFinder) shards() {
	shards := func(kind kvdpb.Problem_Kind, l shardList, what, advice, command string) {
		if l.count > 0 {
			j.found(&kvdpb.Problem{Kind: kind, Shards: l.ids, ShardCount: l.count, What: plural(l, what), Advice: advice, Command: command})
		}
	}
	if j.majority { // without a majority, the loss of quorum has already been reported
		if l := j.k.lost; l.count > 0 {
			p := &kvdpb.Problem{
				Kind: kvdpb.Problem_SHARDS_LOST, Shards: l.ids, ShardCount: l.count,
				What: plural(l, "without a majority of running replicas: quorum is lost, so the affected keys cannot be read or written"),
			}
			j.adviseOnLostShards(p)
			j.found(p)
		}
		shards(kvdpb.Problem_SHARDS_ELECTING, j.k.electing, "without a serving owner: requests for the affected keys are waiting",
			j.electionAdvice("electing an owner takes a few seconds"), j.to.Command("shard list"))
		j.blocked()
	}
	advice, command := "the cluster adds replicas automatically; to start now, run", j.to.Command("shard rebalance")
	switch {
	case j.k.repairOff:
		advice, command = repairOffAdvice+"; to turn it on, run", j.to.Command("cluster settings reset repair")
	case j.k.limits.weakens(j.k.thin.ids):
		advice, command = j.k.limits.missingReplicasAdvice(), ""
	}
	shards(kvdpb.Problem_UNDER_REPLICATED, j.k.thin, "with fewer replicas than configured", advice, command)
}

const (
	keepMembersAdvice = "do not stop any member or remove a member that holds data"
	repairOffAdvice   = "missing replicas are not added while the setting repair is off"
)

// shortage reports the problem that no member is safe to stop. It is listed after the problems that
// cause it, because fixing those resolves it.
func (j *problemFinder) shortage() {
	if short := j.k.shortage; j.majority && short != nil {
		p := &kvdpb.Problem{
			Kind: kvdpb.Problem_NOTHING_TO_SPARE, Shards: short.Shards[:min(len(short.Shards), maxShards)], ShardCount: uint32(len(short.Shards)),
			What: short.What, Advice: keepMembersAdvice + "; to wait until a member is safe to stop, run",
			Command: j.to.Command("member safe-to-stop --wait %s", short.Member),
		}
		switch {
		case j.k.loss.ofTenants && j.k.lost.count == 0: // no other problem leads to the recovery
			j.adviseOnLostShards(p)
		case j.k.limits.weakens(short.Shards) || j.k.limits.weakTenants:
			p.Advice, p.Command = keepMembersAdvice+"; "+j.k.limits.missingReplicasAdvice(), ""
		case short.Member == "":
			p.Command = j.to.Command("shard list")
		default:
			j.leaveToHosts(p)
		}
		j.found(p)
	}
}

// plural returns a phrase such as "2 shards (4, 7)", with at most five shard IDs, followed by the
// given text.
func plural(l shardList, what string) string {
	ids := make([]string, 0, 5)
	for _, id := range l.ids[:min(len(l.ids), cap(ids))] {
		ids = append(ids, fmt.Sprint(id))
	}
	if int(l.count) > len(ids) {
		ids = append(ids, "…")
	}
	word := "shards"
	if l.count == 1 {
		word = "shard"
	}
	return fmt.Sprintf("%d %s (%s) %s", l.count, word, strings.Join(ids, ", "), what)
}

func (j *problemFinder) alarm(a *kvdpb.Alarm) {
	who := j.name(a.Member)
	p := &kvdpb.Problem{MemberId: a.Member, Shards: a.Shards[:min(len(a.Shards), maxShards)], ShardCount: uint32(len(a.Shards))}
	if a.Type == kvdpb.Alarm_CORRUPT {
		p.Kind = kvdpb.Problem_ALARM_CORRUPT
		p.What = fmt.Sprintf("alarm CORRUPT of %s: writes are rejected", who)
		switch {
		case len(a.Shards) > 0:
			p.What += fmt.Sprintf(", because its replica of shard %d differs from the other replicas", a.Shards[0])
			p.Advice, p.Command = "check the member's disk and memory, then rebuild the replica",
				j.to.Command("shard rebuild %d", a.Shards[0])
		case a.Cause == kvdpb.Alarm_CHECK:
			p.What += ", because its copy of the cluster state differs from that of the other members"
			p.Advice, p.Command = "remove the member, add it again with an empty data directory, and disarm the alarm",
				j.to.Command("member remove %x", a.Member)
			if j.k.needed[a.Member] != "" {
				p.Advice, p.Command = "remove the member after other members have a copy of its data; to wait for that, run",
					j.to.Command("member safe-to-stop --for-good --wait %x", a.Member)
			}
			j.leaveToHosts(p)
		case a.Member == alarmid.Cutover:
			p.What = "the cluster rejects writes, linearizable reads, watches and lease renewals: it is fenced because it has been migrated to another cluster"
			p.Advice = "leave the fence in place, or both clusters will accept writes; point the remaining clients at the other cluster"
		case alarmid.OfMigration(a.Member):
			// Report the alarms of a fence once, at the highest ID. Cutover is the highest of all.
			if slices.ContainsFunc(j.s.Alarms, func(b *kvdpb.Alarm) bool { return alarmid.OfMigration(b.Member) && b.Member > a.Member }) {
				return
			}
			p.What = "the cluster rejects writes: it is fenced because a migration to another cluster has cut over or is about to"
			p.Advice, p.Command = "leave the fence in place, or both clusters will accept writes; "+
				"to check the migration, run this against its destination, or against this cluster after a rollback",
				j.to.Command("migrate status")
		default:
			p.Advice, p.Command = "a client raised this alarm; after you have fixed the cause, run", j.to.Command("alarm disarm")
		}
		j.found(p)
		return
	}
	p.Kind = kvdpb.Problem_ALARM_NO_SPACE
	p.What = fmt.Sprintf("alarm NOSPACE of %s: writes are rejected", who)
	switch a.Cause {
	case kvdpb.Alarm_DISK:
		p.What += ", because its disk is nearly full"
		p.Advice = "free up disk space or add a member, and the alarm clears automatically; to check disk usage, run this on that member's host"
		p.Command = "df -h"
		if path := j.fullest(a.Member); path != "" {
			p.Command += " " + quote(path)
		}
	case kvdpb.Alarm_QUOTA:
		limit, _ := j.quotaSetting()
		p.What += ", because its store exceeds " + limit
		p.Advice, p.Command = j.quotaAdvice(a.Member)
	default:
		p.Advice, p.Command = "a client raised this alarm; after you have fixed the cause, run", j.to.Command("alarm disarm")
	}
	j.found(p)
}

// fullest returns a member's directory with the least free space above its reserve, or an empty
// string if unknown.
func (j *problemFinder) fullest(member uint64) (path string) {
	least := int64(0)
	for _, m := range j.s.Members {
		for _, d := range m.Report.GetDisks() {
			if left := d.Free - d.Reserve; m.MemberId == member && (path == "" || left < least) {
				path, least = d.Path, left
			}
		}
	}
	return path
}

func (j *problemFinder) member(m *kvdpb.MemberStatus) {
	who := j.name(m.MemberId)
	remove := j.to.Command("member remove %x", m.MemberId)
	wayOut := j.k.needed[m.MemberId]
	if !j.majority || wayOut != "" {
		remove = "" // the member is needed, so its removal would be rejected
	}
	p := &kvdpb.Problem{MemberId: m.MemberId}
	switch {
	case m.Up && m.Report != nil:
		return
	case m.Up:
		p.Kind, p.What = kvdpb.Problem_MEMBER_SILENT, fmt.Sprintf("%s is connected but does not respond", who)
		p.Advice, p.Command = "check its log, disk and CPU; to see whether it serves clients, run", j.to.Command("endpoint health --cluster")
	case m.Name == "":
		p.Kind, p.What = kvdpb.Problem_MEMBER_NEVER_STARTED, fmt.Sprintf("member %s was added and never started", who)
		p.Advice, p.Command = "start it with --initial-cluster-state existing", remove
		if remove != "" {
			p.Advice += "; if you no longer need it, remove it"
		}
	default:
		p.Kind, p.What = kvdpb.Problem_MEMBER_DOWN, who+" is down"
		if m.Seconds > 0 {
			p.What += ", for " + span(m.Seconds)
		}
		if m.Replicas > 0 {
			p.What += fmt.Sprintf("; %s its replica", shardsLack(m.Replicas))
		}
		p.Advice, p.Command = "restart it with its data directory", remove
		switch {
		case remove != "":
			p.Advice += "; remove it only if it is permanently lost"
		case wayOut != "":
			p.Advice += ", and do not remove it: shards need its replicas for quorum"
		}
	}
	j.leaveToHosts(p)
	j.found(p)
}

// report finds the problems that a member's own report shows: low disk space, expiring
// certificates, a member that is not ready, and replicas that have lost data.
func (j *problemFinder) report(m *kvdpb.MemberStatus) {
	r, who := m.Report, j.name(m.MemberId)
	for _, d := range r.GetDisks() {
		if d.Free >= 2*d.Reserve || j.hasAlarm(m.MemberId, kvdpb.Alarm_NO_SPACE, kvdpb.Alarm_DISK) {
			continue
		}
		j.found(&kvdpb.Problem{
			Kind: kvdpb.Problem_DISK_NEARLY_FULL, MemberId: m.MemberId,
			What: fmt.Sprintf("the disk of %s is nearly full: the member stops storing writes when less than %s is free",
				who, mebibytes(d.Reserve)),
			Advice: "free up disk space; to check disk usage, run this on that member's host", Command: "df -h " + quote(d.Path),
		})
	}
	for _, c := range r.GetCertificates() {
		j.certificate(m.MemberId, who, c)
	}
	if why := r.GetNotReady(); why != "" {
		p := &kvdpb.Problem{Kind: kvdpb.Problem_MEMBER_NOT_READY, MemberId: m.MemberId, What: fmt.Sprintf("%s has started but is not ready: %s", who, why)}
		p.Advice, p.Command = j.notReadyAdvice()
		j.found(p)
	}
	if n := r.GetDamagedReplicas(); n > 0 {
		j.found(&kvdpb.Problem{
			Kind: kvdpb.Problem_REPLICAS_DAMAGED, MemberId: m.MemberId,
			What: replicasHave(n, who) + " lost data",
			Advice: "check its disk; damaged replicas are rebuilt automatically if other members have the data. " +
				"To follow the rebuild, run", Command: j.to.Command("shard list"),
		})
	}
}

// notReadyAdvice covers both a member whose replicas lag and a member that waits for new replicas,
// because the member reports its reason only as text.
func (j *problemFinder) notReadyAdvice() (advice, command string) {
	switch {
	case j.k.repairOff:
		return "a replica that lags catches up automatically, but " + repairOffAdvice + ". If the member waits for copies, run",
			j.to.Command("cluster settings reset repair")
	case j.k.limits.lacksReplicas():
		return "if it waits for copies, they need more space first: " + j.k.limits.remedy + ". Otherwise, check its log and disk", ""
	}
	return "it catches up automatically; if it makes no progress, check its log and disk. To follow its progress, run",
		j.to.Command("status --watch")
}

const (
	// backupBehind is the lag of the continuous backup, in seconds, that counts as a problem.
	backupBehind = 60
	// backupFailing is the lag, in seconds, from which an error of the backup counts as a problem.
	// An error that a change of leader causes ends sooner.
	backupFailing = 10
	// baseLate is the age, in seconds, above which the backup's newest base snapshot counts as a
	// problem. A new snapshot is due every day.
	baseLate = 2 * 24 * 60 * 60
)

// backup reports problems of the continuous backup. If several members are writing the backup, it
// checks only the member with the least lag. A stuck member is not a problem once another member
// has taken over.
func (j *problemFinder) backup() {
	var best *kvdpb.ArchiverReport
	who := uint64(0)
	for _, m := range j.s.Members {
		if r := m.Report.GetArchiver(); r.GetWriting() && (best == nil || r.BehindSeconds < best.BehindSeconds) {
			best, who = r, m.MemberId
		}
	}
	p := &kvdpb.Problem{
		Kind: kvdpb.Problem_BACKUP_BEHIND, MemberId: who,
		Advice:  "check the backup storage and that member's log; the backup resumes automatically. To follow it, run",
		Command: j.to.Command("backup status"),
	}
	switch {
	case best == nil:
		return
	case best.BehindSeconds >= backupBehind && time.Since(time.UnixMilli(best.StoredMs)).Abs() < backupBehind*time.Second:
		p.What = fmt.Sprintf("the continuous backup is behind: it is storing changes that were made %s ago", span(best.BehindSeconds))
		p.Advice = "if the lag keeps growing, check that member's CPU and the speed of the backup storage. To follow it, run"
	case best.BehindSeconds >= backupBehind:
		p.What = fmt.Sprintf("the continuous backup is behind: it has pending changes and has stored nothing for %s",
			span(best.BehindSeconds))
	case best.Line == "" && best.Revision == 0 && best.Error != "":
		p.What = "the continuous backup is stalled, and its stored files have not been checked"
	case best.BaseRevision == 0 && best.Error != "" && archive.IsLater(best.Line):
		p.What = "the continuous backup cannot restore recent changes: its new timeline lacks a base snapshot"
	case best.BaseRevision == 0 && best.Error != "":
		p.What = "the continuous backup cannot be restored: it has no base snapshot"
	case best.Error != "" && best.BehindSeconds >= backupFailing:
		p.What = "the continuous backup is failing"
	case best.Problem != "":
		p.What, p.Advice = "the continuous backup has a problem: "+best.Problem, "check the backup storage. To see what can be restored, run"
		j.found(p)
		return
	case best.BaseSeconds > baseLate:
		p.What = fmt.Sprintf("the continuous backup has had no new base snapshot for %s", span(best.BaseSeconds))
	default:
		return
	}
	if best.Error != "" {
		p.What += fmt.Sprintf(": %s reports: %s", j.name(who), best.Error)
	}
	j.found(p)
}

func (j *problemFinder) hasAlarm(member uint64, kind kvdpb.Alarm_Type, cause kvdpb.Alarm_Cause) bool {
	return slices.ContainsFunc(j.s.Alarms, func(a *kvdpb.Alarm) bool { return a.Member == member && a.Type == kind && a.Cause == cause })
}

func (j *problemFinder) certificate(member uint64, who string, c *kvdpb.CertificateLife) {
	left := time.Duration(c.LeftSeconds) * time.Second
	p := &kvdpb.Problem{
		Kind: kvdpb.Problem_CERTIFICATE_ENDS, MemberId: member,
		Advice: "replace the file with a renewed certificate; no restart is needed. " +
			"To inspect the certificate, run this on that member's host",
		Command: "openssl x509 -noout -subject -issuer -enddate -in " + quote(c.Path),
	}
	if selfMade[c.Setting] {
		p.Advice = "the member generated this certificate; delete these files on its host and restart it to generate a new one"
		p.Command = "rm -r " + quote(strings.TrimSuffix(c.Path, "/cert.pem"))
	}
	whose := fmt.Sprintf("the certificate of %s (--%s)", who, c.Setting)
	effect := "new connections fail"
	if c.CaSubject != "" {
		whose = fmt.Sprintf("the CA %.80q of %s (--%s)", c.CaSubject, who, c.Setting)
		effect = "certificates that depend on this CA are rejected"
		p.Advice = "renew this CA in the file, or remove it if another CA has replaced it; no restart is needed. " +
			"To inspect the file, run this on that member's host"
		p.Command = "openssl storeutl -noout -text -certs " + quote(c.Path)
	}
	switch {
	case c.Error != "":
		p.What = fmt.Sprintf("%s cannot be read: %s", whose, c.Error)
		p.Command = "ls -l " + quote(c.Path)
		p.Advice = "restore the file, because new connections fail without it; to check it, run this on that member's host"
	case left <= 0:
		p.What = fmt.Sprintf("%s expired %s ago: %s", whose, span(-c.LeftSeconds), effect)
	case left < min(expiryWarning, time.Duration(c.LifetimeSeconds)*time.Second/soonShare):
		p.What = fmt.Sprintf("%s expires in %s", whose, span(c.LeftSeconds))
	default:
		return
	}
	j.found(p)
}

// selfMade lists the settings that make a member generate self-signed certificates.
var selfMade = map[string]bool{"auto-tls": true, "peer-auto-tls": true}

const (
	// If a store uses less than the fraction clearShare of its quota, the status advises simply
	// disarming the quota alarm.
	clearShare = 0.75
	// The status advises a compaction only if that would free at least the fraction worthShare of
	// the quota, and leave at least that fraction unused.
	worthShare = 0.05
)

// quotaSetting returns the name of the setting that limits the store size, and advice on how to
// raise it.
func (j *problemFinder) quotaSetting() (name, raise string) {
	if j.to == textutil.HostCluster {
		return "--quota-backend-bytes", "raise the quota (--quota-backend-bytes)"
	}
	return "the tenant's limit --bytes", "raise the quota (`" + textutil.HostCluster.Command("tenant set %s --bytes SIZE", j.to) + "` in the host cluster)"
}

// quotaAdvice says how to get a member's store below its quota. It advises compaction, which
// destroys history, only if that can help.
func (j *problemFinder) quotaAdvice(member uint64) (advice, command string) {
	_, raiseQuota := j.quotaSetting()
	if j.s.StandbyFor != "" {
		return "a standby needs space for all that its source stores: " + raiseQuota + ", and then run", j.to.Command("alarm disarm")
	}
	advice = "compact the history, then disarm the alarm; if that frees too little, delete keys first or " +
		raiseQuota + ". To compact, run"
	command = j.to.Command("compaction --physical %d", j.k.revision) + " && " + j.to.Command("alarm disarm")
	i := slices.IndexFunc(j.s.Members, func(m *kvdpb.MemberStatus) bool { return m.MemberId == member })
	if i < 0 || j.s.Members[i].Report == nil || j.s.Members[i].Report.HistoryBytes == nil {
		return advice, command
	}
	r := j.s.Members[i].Report
	size, history, quota := float64(r.StoreBytes), float64(r.GetHistoryBytes()), float64(r.QuotaBytes)
	switch {
	case size < clearShare*quota:
		return fmt.Sprintf("the store now takes %.0f%% of its quota, so disarm the alarm; "+
			"if the alarm returns, delete keys or %s. To disarm it, run",
			100*size/quota, raiseQuota), j.to.Command("alarm disarm")
	case history < worthShare*quota || size-history > (1-worthShare)*quota:
		return "live keys fill the quota, so compaction alone does not help: " + raiseQuota +
				", or delete keys and run `" + j.to.Command("status") + "` again for the next step. To see which keys take the space, run",
			j.to.Command("space")
	}
	return advice, command
}
