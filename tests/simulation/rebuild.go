package simulation

import (
	"context"
	"slices"
	"time"

	backupclient "github.com/kvd-io/kvd/feature/archive/client"
	tenantclient "github.com/kvd-io/kvd/feature/tenant/client"
	"github.com/kvd-io/kvd/tests/internal/whole"
)

const (
	// rebuildSteps is the number of random actions between the start of the backup and the loss of
	// the cluster.
	rebuildSteps = 40
	rebuildPorts = "--tenant-ports=23800-23839"
	// backupLag is the documented maximum lag of a healthy continuous backup. storageBackoff is the
	// longest pause between the backup writer's attempts to reach the backup storage.
	backupLag      = 10 * time.Second
	storageBackoff = 30 * time.Second
	// observerDelay is how long a newly started backup writer may take to list the leases for the
	// first time.
	observerDelay = 7 * time.Second
)

// rebuildRound tests disaster recovery. It changes a cluster and its tenants under a continuous
// backup, destroys the cluster, and rebuilds it from the backup on other machines. It makes one
// change at a time, so that a model (storeModel) can track the expected state.
type rebuildRound struct {
	*round
	operator *whole.Machine
	// identities lists the files of all private keys that can decrypt the backup.
	identities []string
	// warned is set if the last simulated kvctl command printed a warning.
	warned bool

	host *storeModel
	// tenants lists the active tenants, and deleted lists the deleted tenants that can still be
	// undeleted. byID holds all tenants by cluster ID, including purged ones.
	tenants, deleted []*storeModel
	byID             map[uint64]*storeModel
	// serial is a counter that is used to generate unique names and values.
	serial int
	saved  *tenantSnapshot
	// clone is the running copy of a member, or nil. line is the original cluster's timeline.
	clone *member
	line  string

	// crashedAt is nonzero while members are down, and stoppedAt is nonzero while the backup is
	// stopped. Changes that were made after either time may be missing from the backup.
	crashedAt, stoppedAt time.Time
	storageDown          bool
	// outage is the period of the most recent outage of the backup storage.
	outage period
	// unobserved lists the periods in which the backup may have missed changes: it was stopped, or
	// its writer exited before storing them. Changes to leases, users and settings have no
	// revision. The backup therefore may not know at which time in such a period they happened.
	unobserved []period
	// paused is set once the backup of the cluster or of a tenant has been interrupted and then
	// resumed. compacted is set once a compaction may have happened.
	paused, compacted bool

	// lostAt is the time at which the cluster was lost. backupEnd, backupID and restorable are read
	// from the backup's catalog afterward.
	lostAt, backupEnd time.Time
	backupID          uint64
	restorable        []backupclient.Period
}

// rebuildStep is one random action of a rebuildRound, such as a write or a crash. weight is its
// relative frequency.
type rebuildStep struct {
	weight int
	run    func(*rebuildRound)
}

var rebuildMix = []rebuildStep{
	{24, (*rebuildRound).writeKeys},
	{8, (*rebuildRound).changeLeases},
	{8, (*rebuildRound).changeUsers},
	{8, (*rebuildRound).changeConfig},
	{4, (*rebuildRound).compactStore},
	{3, (*rebuildRound).createTenant},
	{3, (*rebuildRound).changeTenant},
	{2, (*rebuildRound).deleteTenant},
	{1, (*rebuildRound).undeleteTenant},
	{4, (*rebuildRound).restoreTenant},
	{2, (*rebuildRound).idle},
	{3, (*rebuildRound).toggleStorage},
	{3, (*rebuildRound).toggleCrash},
	{2, (*rebuildRound).controlBackup},
	{1, (*rebuildRound).verifyLive},
	{2, (*rebuildRound).toggleClone},
}

func rebuildFromBackup(s *spread) {
	r := &rebuildRound{round: s.round, operator: s.AddMachine(), byID: map[uint64]*storeModel{}}
	r.host = &storeModel{changes: map[string][]change{}}
	r.shareDirectory("backup")
	r.shareDirectory("own")
	r.chooseBackupFormat()
	for range 1 + r.rng.IntN(2) {
		r.createTenant()
		r.writeKeys()
	}
	r.start()
	var mix []rebuildStep
	for _, step := range rebuildMix {
		mix = append(mix, slices.Repeat([]rebuildStep{step}, step.weight)...)
	}
	for range rebuildSteps {
		pick(r.rng, mix).run(r)
		time.Sleep(between(r.rng, 5*time.Millisecond, 2*time.Second))
	}
	complete := r.loseCluster()
	if r.clone != nil {
		r.Counts["clones that outlive the cluster"]++
		r.discardClone()
	}
	if complete && !r.mayHaveGaps() {
		r.verifyFiles()
	}
	r.rebuildCluster(complete)
}

func (r *rebuildRound) must(what string, err error) {
	if err != nil {
		r.Fail("%s: %v", what, err)
	}
}

// fleet returns a client for the host cluster and its tenants, connected through a random running
// member.
func (r *rebuildRound) fleet() tenantclient.Fleet {
	via := r.members[0]
	if running := slices.DeleteFunc(slices.Clone(r.members), func(m *member) bool { return !m.Running() }); len(running) > 0 {
		via = pick(r.rng, running)
	}
	return tenantclient.New(via.cli.ActiveConnection(), recoveryTimeout)
}

func (r *rebuildRound) stores() []*storeModel { return append([]*storeModel{r.host}, r.tenants...) }

// mayHaveGaps reports whether the backup may lack some revisions, because a compaction may have
// discarded them while a backup was paused.
func (r *rebuildRound) mayHaveGaps() bool { return r.paused && r.compacted }

// idle does nothing for a random time. Sometimes it waits for more than a minute, the interval at
// which the backup of an idle cluster stores a file.
func (r *rebuildRound) idle() {
	d := between(r.rng, 2*time.Second, 12*time.Second)
	if r.rng.IntN(12) == 0 {
		d += time.Minute
	}
	r.Note("OPERATION idle for %v", d)
	time.Sleep(d)
}

func (r *rebuildRound) controlBackup() {
	if r.stoppedAt.IsZero() && r.rng.IntN(3) == 0 {
		r.stopBackup()
	} else {
		r.start()
	}
}

// toggleStorage begins or ends an outage of the backup storage. During an outage, the storage is
// full or fails every access.
func (r *rebuildRound) toggleStorage() {
	if r.storageDown {
		r.repairStorage()
		return
	}
	r.storageDown, r.outage.from = true, r.unstoredSince(time.Now())
	if r.SharedFails = r.rng.IntN(2) == 0; !r.SharedFails {
		r.Shared.Fill(0)
	}
	r.Note("FAULT storage outage; reads fail too: %t", r.SharedFails)
	r.Counts["storage outages"]++
}

func (r *rebuildRound) repairStorage() {
	if r.storageDown {
		r.Note("HEAL the storage")
		r.Shared.Unfill()
		r.SharedFails, r.storageDown, r.outage.to = false, false, time.Now()
	}
}

// writerMayFail reports whether the backup may be unable to store files at the given time. That is
// the case during an outage of the backup storage. It is also the case shortly afterward, because
// the backup writer may not have retried successfully yet.
func (r *rebuildRound) writerMayFail(now time.Time) bool {
	return r.storageDown || now.Before(r.outage.to.Add(storageBackoff+backupLag))
}

// unstoredSince returns the time of the oldest change that the backup may not have stored yet.
func (r *rebuildRound) unstoredSince(now time.Time) time.Time {
	since := now.Add(-backupLag)
	if r.writerMayFail(now) {
		since = r.outage.from
	}
	for _, p := range slices.Backward(r.unobserved) {
		if p.contains(since) {
			since = p.from
		}
	}
	return since
}

// toggleCrash restarts the crashed members if there are any. Otherwise it crashes one member or all
// members. If the crash causes a loss of quorum, it restarts the members after a delay. If not, the
// crashed member stays down while the test continues.
func (r *rebuildRound) toggleCrash() {
	if !r.crashedAt.IsZero() {
		r.revive()
		return
	}
	f, victim := pick(r.rng, faultsNamed("kill", "stop", "power-loss", "blackout")), pick(r.rng, r.members)
	r.Note("FAULT %s: %s", f, victim.Name)
	r.Counts["crashes"]++
	r.crashedAt = r.unstoredSince(time.Now())
	f.inject(r.round, victim, nil)
	if f.leavesServing == nil || len(r.members) == 1 {
		time.Sleep(between(r.rng, 100*time.Millisecond, 20*time.Second))
		r.revive()
	}
}

// revive restarts the members that are down, and waits until the cluster and all tenants serve.
func (r *rebuildRound) revive() {
	if r.crashedAt.IsZero() {
		return
	}
	r.heal()
	r.awaitReady("after a crash")
	for _, m := range r.members {
		r.until(recoveryTimeout, "the tenants serve after a crash", func(ctx context.Context) error { return tenantsServe(ctx, m) })
	}
	r.unobserved = append(r.unobserved, period{r.crashedAt, time.Now().Add(observerDelay)})
	r.crashedAt = time.Time{}
}

// loseCluster powers off all members permanently. It reports whether kvd had confirmed that the
// backup contains every change.
func (r *rebuildRound) loseCluster() (complete bool) {
	switch n := r.rng.IntN(4); {
	case !r.stoppedAt.IsZero():
	case n == 0:
		complete = r.stopBackup()
	case n == 1:
		r.awaitBackup()
		complete = true
	}
	r.Note("FAULT the cluster is lost")
	for _, m := range r.members {
		m.PowerOff()
		_ = m.cli.Close()
	}
	for _, since := range []time.Time{r.crashedAt, r.stoppedAt} {
		if !since.IsZero() {
			r.unobserved = append(r.unobserved, period{since, time.Now()})
		}
	}
	r.repairStorage()
	return complete
}
