package simulation

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/internal/whole"
	"github.com/kvd-io/kvd/tests/traffic"
)

// scenario is a simulation with a fixed sequence of faults and its own checks. The seed determines
// only latencies and the order of goroutines, so a scenario must pass with every seed.
type scenario struct {
	name string
	// members and shards give the cluster's size. flags are passed to every member.
	members, shards int
	flags           []string
	peerTLS         bool
	// If together is set, the sequencer's member keeps owning all shards. Otherwise shard ownership
	// is spread over all members.
	together bool
	// allReplicas keeps the default of five replicas in a cluster of five members, instead of
	// three.
	allReplicas bool
	// smallDisks lets the seed choose the size of the disks.
	smallDisks bool
	// anyLevel makes odd seeds use the previous compatibility level instead of the newest one.
	anyLevel bool
	// manual excludes the scenario from CI, so that it runs only when it is selected by name.
	manual bool
	story  func(*spread)
}

var scenarios = []scenario{
	{name: "link-cuts-3", members: 3, shards: 6, peerTLS: true, story: cutEachKindOfLink},
	{name: "link-cuts-5", members: 5, shards: 10, story: cutEachKindOfLink},
	{name: "all-link-cuts-3", members: 3, shards: 6, peerTLS: true, manual: true, story: cutEveryLink},
	{name: "all-link-cuts-5", members: 5, shards: 10, manual: true, story: cutEveryLink},
	{name: "no-relay", members: 5, shards: 10, story: cutWithoutRelay},
	{name: "lost-relay", members: 5, shards: 1, together: true, allReplicas: true, story: powerOffRelay},
	{name: "distant-members", members: 3, shards: 3, flags: []string{"--heartbeat-interval=500", "--election-timeout=5000"}, story: delayAllLinks},
	{name: "tenant-link-cut", members: 3, shards: 3, flags: []string{"--tenant-ports=23800-23809"}, story: cutLinkOfTenant},
	{name: "tenant-forwarding", members: 4, shards: 1, together: true, flags: []string{"--tenant-ports=23800-23809"}, story: hangDisksBehindForwardingHost},
	{name: "hung-disk-repair", members: 5, shards: 1, together: true, flags: []string{"--tenant-ports=23800-23809"}, story: repairHungDisk},
	{name: "slow-sequencer-disk", members: 3, shards: 3, story: slowDownSequencerDisk},
	{name: "slow-only-disk", members: 1, shards: 2, story: slowDownOnlyDisk},
	{name: "saturated-disks", members: 4, shards: 4, story: saturateDisks},
	{name: "background-sync", members: 3, shards: 1, together: true, story: powerOffAfterBackgroundSync},
	{name: "sole-voter-sync", members: 1, shards: 1, together: true, story: powerOffSoleVoter},
	{name: "concurrent-puts", members: 3, shards: 4, together: true, story: countConcurrentPuts},
	{name: "concurrent-reservations", members: 3, shards: 2, together: true, story: putBetweenReservations},
	{name: "concurrent-leases", members: 3, shards: 2, together: true, story: countConcurrentRevocations},
	{name: "remote-owner", members: 3, shards: 6, story: countAtRemoteOwner},
	{name: "lease-races", members: 3, shards: 2, together: true, story: raceWithRevocations},
	{name: "write-chains", members: 3, shards: 1, together: true, story: checkChains},
	{name: "cross-shard-chains", members: 3, shards: 2, together: true, story: checkCrossShardChains},
	{name: "early-events", members: 3, shards: 2, together: true, story: checkEarlyEvents},
	{name: "remote-watch", members: 5, shards: 2, together: true, story: watchWithoutReplicas},
	{name: "outdated-gateway", members: 3, shards: 1, together: true, story: bypassAuthAtOutdatedGateway},
	{name: "follower-gets", members: 3, shards: 2, together: true, story: checkFollowerGets},
	{name: "full-member-removed", members: 4, shards: 4, story: removeFullMember},
	{name: "restored-volumes-3", members: 3, shards: 4, peerTLS: true, story: restoreVolumes},
	{name: "restored-volumes-5", members: 5, shards: 3, together: true, story: restoreFiveVolumes},
	{name: "restored-tenant", members: 3, shards: 3, together: true, flags: []string{"--tenant-ports=23800-23809"}, story: restoreTenantVolumes},
	{name: "backup-rebuild-1", members: 1, shards: 2, together: true, flags: []string{rebuildPorts}, story: rebuildFromBackup},
	{name: "backup-rebuild-3", members: 3, shards: 2, together: true, flags: []string{rebuildPorts}, story: rebuildFromBackup},
	{name: "restored-while-lagging", members: 3, shards: 2, together: true, story: restoreWhileAnotherLags},
	{name: "forced-from-follower", members: 3, shards: 3, story: forceFromLaggingImage},
	{name: "recover-damaged", shards: 1, together: true, story: recoverWithDamage},
	{name: "recover-idle-shard", members: 3, shards: 3, flags: shortLog, story: recoverBesideIdleShard},
	{name: "salvage", members: 5, shards: 5, story: salvageVolumes},
	{name: "silent-leader", members: 3, shards: 3, together: true, story: failOverFromSilentLeader},
	{name: "steady-leader", members: 3, shards: 3, together: true, story: keepLeaderUnderStress},
	{name: "paused-sequencer", members: 3, shards: 4, story: pauseSequencer},
	{name: "suspended-leader", members: 3, shards: 2, together: true, story: suspendLeader},
	{name: "late-votes", members: 3, shards: 2, together: true, story: delayVotesOfReplacedLeader},
	{name: "minority-votes", members: 3, shards: 1, together: true, story: voteInMinorityAfterGrowth},
	{name: "non-voter-votes", members: 7, shards: 2, together: true, story: voteWithoutRight},
	{name: "restarted-voter", members: 3, shards: 2, together: true, story: voteAfterRestart},
	{name: "late-confirmed-write", members: 5, shards: 1, together: true, story: delayConfirmedWrite},
	{name: "clock-rates", members: 3, shards: 2, together: true, story: replaceLeadersWithWrongClocks},
	{name: "failover-times", members: 3, shards: 3, together: true, story: timeFailovers},
	{name: "replaced-owner", members: 5, shards: 1, together: true, story: readAtReplacedOwner},
	{name: "serializable-reads", members: 3, shards: 2, together: true, story: readOwnWritesSerializably},
	{name: "clock-set-back", members: 3, shards: 3, story: setClocksBack},
	{name: "snapshot-and-clock", members: 3, shards: 1, together: true, story: failSnapshotThenSetClocksBack},
	{name: "damaged-owner", members: 3, shards: 1, together: true, flags: shortLog, story: damageOwnerWhileAnotherLags},
	{name: "damaged-home", members: 3, shards: 1, together: true, flags: shortLog, story: damageOwnerWhileAnotherIsDown},
	{name: "migration", members: 3, shards: 3, flags: migrationFlags, story: migrateWithInterruptions},
	{name: "standby", members: 1, shards: 1, together: true, story: followSource},
	{name: "missed-cutover", members: 3, shards: 3, story: missCutover},
	{name: "lost-quorum", members: 3, shards: 3, together: true, story: loseQuorum},
	{name: "shard-lost-quorum", members: 5, shards: 4, together: true, story: loseShardQuorum},
	{name: "missed-members", members: 5, shards: 2, together: true, allReplicas: true, flags: missedFlags, story: returnAfterReplacements},
	{name: "missed-tenant-moves", members: 9, shards: 1, together: true, allReplicas: true, flags: missedFlags, story: missTenantMoves},
	{name: "lease-owner-killed", members: 3, shards: 1, together: true, story: killLeaseOwner},
	{name: "revoke-under-faults", members: 3, shards: 1, together: true, story: revokeUnderFaults},
	{name: "round-trips", members: 3, shards: 2, together: true, story: countRoundTrips},
	{name: "round-trips-5", members: 5, shards: 2, together: true, allReplicas: true, story: countRoundTrips},
	{name: "light-load", members: 3, shards: 2, together: true, story: countUnderLightLoad},
	{name: "merge-owner-killed", members: 3, shards: 1, together: true, story: killDuringMerge},
	{name: "blackout-after-move", members: 4, shards: 1, together: true, story: blackoutAfterMove},
	{name: "move-to-full-disk", members: 4, shards: 4, story: moveToFullDisk},
	{name: "stop-during-promotion", members: 3, shards: 1, together: true, story: stopDuringPromotion},
	{name: "power-loss-in-shrink", members: 2, shards: 4, story: powerOffWhileShrinking},
	{name: "grow-after-shrink", members: 2, shards: 2, story: growAfterShrinking},
	{name: "dense-revisions", members: 4, shards: 2, together: true, story: operateWithoutFaults},
	{name: "dense-revisions-spread", members: 4, shards: 4, story: operateWithoutFaults},
	{name: "dense-revisions-far", members: 4, shards: 4, story: operateOnLongLinks},
	{name: "overlapping-revisions", members: 3, shards: 3, story: overlapRevisionRequests},
	groupScenario("late-revisions", delayRevisions),
	groupScenario("group-late-part", delayPart),
	groupScenario("group-lost-part", losePart),
	groupScenario("group-lost-response", loseStageResponse),
	groupScenario("group-lost-decision", loseDecision),
	groupScenario("group-handover", transferReservedShard),
	groupScenario("group-canceled-merge", cancelMergeOfReservedShard),
	groupScenario("group-merge", mergeReservedShard),
	groupScenario("group-late-reservation", delayReservation),
	groupScenario("group-deposed-owner", queryDeposedOwner),
	groupScenario("group-late-transactions", extendGroup),
	recoverScenario,
	replacementScenario(1),
	replacementScenario(3),
	replacementScenario(5),
}

// spread is the cluster that a scenario runs on. By default, shard ownership is spread over all
// members at the start, and the first member runs the sequencer. A scenario can turn that off with
// scenario.together.
type spread struct {
	*round
	// ids holds the member IDs, in the same order as the members slice.
	ids []uint64
	// keys holds one key from each shard. owned maps each member's name to the number of shards
	// whose preferred owner it is.
	keys  []string
	owned map[string]uint32
}

func (c scenario) play(w *whole.World, seed uint64) {
	s := &spread{owned: map[string]uint32{}}
	for i := range c.shards {
		s.keys = append(s.keys, fmt.Sprintf("k%02d", i))
	}
	p := &plan{seed: seed, initialMembers: c.members, splitKeys: s.keys[1:]}
	s.round = &round{plan: p, World: w, rng: rand.New(rand.NewPCG(seed, 2)), traffic: traffic.New(), stop: make(chan struct{})}
	s.OnExit = s.exited
	if c.smallDisks {
		p.diskBytes = pick(s.rng, diskSizes)
	}
	if c.anyLevel && seed%2 == 1 {
		p.features = including(p.features, features, previousLevelFeature)
	}
	s.Note("seed %d: scenario %s", seed, c.name)
	for range c.members {
		s.members = append(s.members, s.newMember())
	}
	for _, m := range s.members {
		m.Flags = append(append(m.Flags, s.initialCluster()), c.flags...)
	}
	if c.peerTLS {
		s.enablePeerTLS()
	}
	s.awaitReady("at the start")
	s.reconnect((*member).ClientURL, "")
	if c.members >= 5 && !c.allReplicas {
		s.setReplicas(3) // so that members depend on others for some shards
	}
	if !c.together {
		s.spreadShards()
	}
	c.story(s)
}

func (s *spread) spreadShards() {
	for _, m := range s.members {
		s.eventually("a member reports its ID", func(ctx context.Context) error {
			status, err := m.cli.Status(ctx, m.ClientURL())
			if err == nil {
				s.ids = append(s.ids, status.Header.MemberId)
			}
			return err
		})
	}
	admin := s.members[0].admin()
	var list *kvdpb.ShardListResponse
	s.eventually("the shards are listed", func(ctx context.Context) (err error) {
		list, err = admin.List(ctx, &kvdpb.ShardListRequest{})
		return err
	})
	name := func(r *kvdpb.ShardReplica) string { return s.members[slices.Index(s.ids, r.MemberId)].Name }
	for _, shard := range list.Shards {
		owner := slices.MinFunc(shard.Replicas, func(a, b *kvdpb.ShardReplica) int { return int(s.owned[name(a)]) - int(s.owned[name(b)]) })
		s.owned[name(owner)]++
		s.eventually("the shard is transferred", func(ctx context.Context) error {
			_, err := admin.Transfer(ctx, &kvdpb.ShardTransferRequest{Id: shard.Id, MemberId: owner.MemberId})
			return err
		})
	}
	if len(s.owned) != len(s.members) {
		s.Fail("not every member owns a shard: %v", s.owned)
	}
	s.awaitSpread()
}

func (s *spread) eventually(what string, try func(context.Context) error) {
	began := s.Now()
	s.until(recoveryTimeout, what, try)
	s.Note("after %v: %s", s.Now()-began, what)
}

func (s *spread) status(ctx context.Context, m *member) (*kvdpb.StatusResponse, error) {
	return m.admin().Status(ctx, &kvdpb.StatusRequest{})
}

// awaitSpread waits until the status reports no problem, the first member runs the sequencer, and
// every shard is owned by its preferred owner.
func (s *spread) awaitSpread() {
	s.eventually("the cluster is healthy and the owners are spread", func(ctx context.Context) error {
		status, err := s.status(ctx, s.members[0])
		if err != nil {
			return err
		}
		if leader := slices.Index(s.ids, status.LeaderMemberId); leader > 0 {
			_, err := s.members[leader].cli.MoveLeader(ctx, s.ids[0])
			return errors.Join(errors.New("another member was the sequencer"), err)
		}
		if len(status.Problems) > 0 {
			return errors.New(status.Problems[0].What)
		}
		for _, m := range status.Members {
			if m.Owned != s.owned[m.Name] {
				return fmt.Errorf("%s owns %d shards instead of %d", m.Name, m.Owned, s.owned[m.Name])
			}
		}
		return nil
	})
}

// awaitService waits until all the given members serve reads and writes on every shard (see
// serveAll). It returns the newest revision that it wrote.
func (s *spread) awaitService(members []*member) (revision int64) {
	s.eventually(fmt.Sprint(len(members), " members serve"), func(ctx context.Context) (err error) {
		revision, err = s.serveAll(ctx, members)
		return err
	})
	return revision
}

// serveAll checks that each of the given members is fully working. Through each member, it puts and
// gets a key of every shard, and runs a transaction over all shards. It also checks the member's
// health and readiness. It returns the newest revision that it wrote.
func (s *spread) serveAll(ctx context.Context, members []*member) (revision int64, _ error) {
	var group errgroup.Group
	for _, m := range members {
		group.Go(func() error {
			written, err := s.serveAt(ctx, m)
			if err != nil {
				return fmt.Errorf("%s: %w", m.Name, err)
			}
			revision = max(revision, written)
			return nil
		})
	}
	err := group.Wait()
	return revision, err
}

func (s *spread) serveAt(ctx context.Context, m *member) (revision int64, _ error) {
	var puts []clientv3.Op
	var keys errgroup.Group
	for _, key := range s.keys {
		keys.Go(func() error { return s.putAndGet(ctx, m, key+m.Name) })
		puts = append(puts, clientv3.OpPut(key+m.Name, "transaction"))
	}
	if err := keys.Wait(); err != nil {
		return 0, err
	}
	txn, err := m.cli.Txn(ctx).Then(puts...).Commit()
	if err != nil {
		return 0, fmt.Errorf("transaction: %w", err)
	}
	return txn.Header.Revision, errors.Join(m.probe(ctx, "/health"), m.probe(ctx, "/readyz"))
}

func (s *spread) putAndGet(ctx context.Context, m *member, key string) error {
	put, err := m.cli.Put(ctx, key, "single")
	if err != nil {
		return fmt.Errorf("put %s: %w", key, err)
	}
	got, err := m.cli.Get(ctx, key)
	if err != nil {
		return fmt.Errorf("get %s: %w", key, err)
	}
	if len(got.Kvs) != 1 || got.Kvs[0].ModRevision < put.Header.Revision {
		s.Fail("a stale read of %s through %s: %v after revision %d", key, m.Name, got.Kvs, put.Header.Revision)
	}
	return nil
}

// checkProbeFails fails the scenario if the member reports success.
func (s *spread) checkProbeFails(m *member, path string) {
	if within(callTimeout, func(ctx context.Context) error { return m.probe(ctx, path) }) == nil {
		s.Fail("%s of %s reports success although the member cannot serve", path, m.Name)
	}
}

// awaitEvent waits until a watch delivers an event with the revision.
func (s *spread) awaitEvent(w clientv3.WatchChan, revision int64) {
	for expired := time.After(recoveryTimeout); ; {
		select {
		case resp, open := <-w:
			if !open || resp.Err() != nil {
				s.Fail("a watch ended before revision %d: %v", revision, resp.Err())
			}
			if slices.ContainsFunc(resp.Events, func(e *clientv3.Event) bool { return e.Kv.ModRevision == revision }) {
				return
			}
		case <-expired:
			s.Fail("a watch did not deliver revision %d", revision)
		}
	}
}

func hasProblem(status *kvdpb.StatusResponse, kind kvdpb.Problem_Kind, members ...uint64) bool {
	return slices.ContainsFunc(status.Problems, func(p *kvdpb.Problem) bool { return p.Kind == kind && slices.Contains(members, p.MemberId) })
}
