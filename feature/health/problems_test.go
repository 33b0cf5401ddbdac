package health

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/alarmid"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
)

const (
	hour    = 60 * 60
	daily   = 24 * hour
	yearly  = 365 * daily
	gibi    = 1 << 30
	reserve = gibi
)

// well returns the status of a healthy three-member cluster.
func well() *kvdpb.StatusResponse {
	s := &kvdpb.StatusResponse{MemberId: 1, LeaderMemberId: 1, Voters: 3, VotersUp: 3}
	for id := uint64(1); id <= 3; id++ {
		s.Members = append(s.Members, &kvdpb.MemberStatus{MemberId: id, Name: fmt.Sprint("m", id), Up: true, Replicas: 4, Report: &kvdpb.MemberReport{
			Disks:        []*kvdpb.DiskRoom{{Path: "/data", Total: 100 * gibi, Free: 50 * gibi, Reserve: reserve}},
			Certificates: []*kvdpb.CertificateLife{{Setting: "cert-file", Path: "/tls/cert.pem", LeftSeconds: 100 * daily, LifetimeSeconds: yearly}},
		}})
	}
	return s
}

func name(id uint64) string { return fmt.Sprint("m", id) }

// Each fault is reported as the only problem, together with a suitable command to run next.
func TestEachFaultIsReportedWithAdvice(t *testing.T) {
	down := func(s *kvdpb.StatusResponse, id int, seconds int64) {
		m := s.Members[id-1]
		m.Up, m.Report, m.NoReport, m.Seconds = false, nil, "it is down", seconds
		s.VotersUp--
	}
	certificate := func(s *kvdpb.StatusResponse) *kvdpb.CertificateLife { return s.Members[1].Report.Certificates[0] }
	disk := func(s *kvdpb.StatusResponse) *kvdpb.DiskRoom { return s.Members[1].Report.Disks[0] }
	raise := func(s *kvdpb.StatusResponse, a *kvdpb.Alarm) { a.Member = 2; s.Alarms = append(s.Alarms, a) }
	for _, row := range []struct {
		fault   string
		harm    func(*kvdpb.StatusResponse, *census)
		kind    kvdpb.Problem_Kind
		what    string
		command string
	}{
		{"member down", func(s *kvdpb.StatusResponse, _ *census) { down(s, 2, 150) },
			kvdpb.Problem_MEMBER_DOWN, "m2 is down, for 2 minutes; 4 shards lack its replica", "kvctl member remove 2"},
		{"silent member", func(s *kvdpb.StatusResponse, _ *census) { s.Members[1].Report, s.Members[1].NoReport = nil, "deadline" },
			kvdpb.Problem_MEMBER_SILENT, "m2 is connected but does not respond", "kvctl endpoint health --cluster"},
		{"added member", func(s *kvdpb.StatusResponse, _ *census) { down(s, 2, 5); s.Members[1].Name = "" },
			kvdpb.Problem_MEMBER_NEVER_STARTED, "never started", "kvctl member remove 2"},
		{"leader lost", func(s *kvdpb.StatusResponse, _ *census) { s.LeaderMemberId = 0 },
			kvdpb.Problem_NO_LEADER, "no leader", "kvctl status"},
		{"shard lost", func(_ *kvdpb.StatusResponse, k *census) { k.lost.add(7) },
			kvdpb.Problem_SHARDS_LOST, "1 shard (7) without a majority", "kvctl shard list"},
		{"owners lost", func(_ *kvdpb.StatusResponse, k *census) {
			for id := range uint64(150) {
				k.electing.add(id)
			}
		}, kvdpb.Problem_SHARDS_ELECTING, "150 shards (0, 1, 2, 3, 4, …) without a serving owner", "kvctl shard list"},
		{"few replicas", func(_ *kvdpb.StatusResponse, k *census) { k.thin.add(7) },
			kvdpb.Problem_UNDER_REPLICATED, "fewer replicas", "kvctl shard rebalance"},
		{"backup stuck", func(s *kvdpb.StatusResponse, _ *census) {
			s.Members[1].Report.Archiver = &kvdpb.ArchiverReport{Writing: true, BehindSeconds: 300, Error: "there is no directory /mnt here"}
			s.Members[2].Report.Archiver = &kvdpb.ArchiverReport{}
		}, kvdpb.Problem_BACKUP_BEHIND,
			"has pending changes and has stored nothing for 5 minutes: m2 reports: there is no directory /mnt here",
			"kvctl backup status"},
		{"backup catching up", func(s *kvdpb.StatusResponse, _ *census) {
			s.Members[1].Report.Archiver = &kvdpb.ArchiverReport{Writing: true, BehindSeconds: 300, StoredMs: time.Now().UnixMilli()}
		}, kvdpb.Problem_BACKUP_BEHIND, "it is storing changes that were made 5 minutes ago", "kvctl backup status"},
		{"backup with unreachable storage", func(s *kvdpb.StatusResponse, _ *census) {
			s.Members[1].Report.Archiver = &kvdpb.ArchiverReport{Writing: true, Error: "no directory"}
		}, kvdpb.Problem_BACKUP_BEHIND, "have not been checked: m2 reports: no directory", "kvctl backup status"},
		{"backup without a base", func(s *kvdpb.StatusResponse, _ *census) {
			s.Members[1].Report.Archiver = &kvdpb.ArchiverReport{Writing: true, Revision: 5, Error: "no room"}
		}, kvdpb.Problem_BACKUP_BEHIND, "it has no base snapshot: m2 reports: no room", "kvctl backup status"},
		{"backup that has just begun to fail", func(s *kvdpb.StatusResponse, _ *census) {
			s.Members[1].Report.Archiver = &kvdpb.ArchiverReport{Writing: true, Revision: 5, BaseRevision: 2, BehindSeconds: 10, Error: "no directory"}
		}, kvdpb.Problem_BACKUP_BEHIND, "is failing: m2 reports: no directory", "kvctl backup status"},
		{"backup with lost files", func(s *kvdpb.StatusResponse, _ *census) {
			s.Members[1].Report.Archiver = &kvdpb.ArchiverReport{Writing: true, Revision: 5, BaseRevision: 2, Problem: "files were removed"}
		}, kvdpb.Problem_BACKUP_BEHIND, "has a problem: files were removed", "kvctl backup status"},
		{"backup with an old base", func(s *kvdpb.StatusResponse, _ *census) {
			s.Members[1].Report.Archiver = &kvdpb.ArchiverReport{Writing: true, Revision: 5, BaseRevision: 2, BaseSeconds: 3 * daily}
		}, kvdpb.Problem_BACKUP_BEHIND, "no new base snapshot for 3 days", "kvctl backup status"},
		{"nothing to spare", func(_ *kvdpb.StatusResponse, k *census) {
			k.shortage = &safety.Shortage{Shards: []uint64{7}, What: "m1 must go on running", Member: "m1"}
		}, kvdpb.Problem_NOTHING_TO_SPARE, "m1 must go on running", "kvctl member safe-to-stop --wait m1"},
		{"member needed", func(s *kvdpb.StatusResponse, k *census) { down(s, 2, 150); k.needed = map[uint64]string{2: "wait"} },
			kvdpb.Problem_MEMBER_DOWN, "m2 is down", ""},
		{"member catches up", func(s *kvdpb.StatusResponse, _ *census) { s.Members[1].Report.NotReady = "it lacks much" },
			kvdpb.Problem_MEMBER_NOT_READY, "m2 has started but is not ready: it lacks much", "kvctl status --watch"},
		{"full disk", func(s *kvdpb.StatusResponse, _ *census) {
			disk(s).Free, disk(s).Path = reserve/2, "/da ta"
			raise(s, &kvdpb.Alarm{Type: kvdpb.Alarm_NO_SPACE, Cause: kvdpb.Alarm_DISK})
		}, kvdpb.Problem_ALARM_NO_SPACE, "its disk is nearly full", "df -h '/da ta'"},
		{"quota", func(s *kvdpb.StatusResponse, _ *census) {
			raise(s, &kvdpb.Alarm{Type: kvdpb.Alarm_NO_SPACE, Cause: kvdpb.Alarm_QUOTA})
		}, kvdpb.Problem_ALARM_NO_SPACE, "--quota-backend-bytes", "kvctl compaction --physical 99 && kvctl alarm disarm"},
		{"alarm by hand", func(s *kvdpb.StatusResponse, _ *census) { raise(s, &kvdpb.Alarm{Type: kvdpb.Alarm_CORRUPT}) },
			kvdpb.Problem_ALARM_CORRUPT, "alarm CORRUPT of m2", "kvctl alarm disarm"},
		{"returned to etcd", func(s *kvdpb.StatusResponse, _ *census) {
			s.Alarms = append(s.Alarms, &kvdpb.Alarm{Type: kvdpb.Alarm_CORRUPT, Member: alarmid.Fence})
		}, kvdpb.Problem_ALARM_CORRUPT, "a migration to another cluster has cut over", "kvctl migrate status"},
		{"one shard short", func(s *kvdpb.StatusResponse, _ *census) { down(s, 2, 150); s.Members[1].Replicas = 1 },
			kvdpb.Problem_MEMBER_DOWN, "; 1 shard lacks its replica", "kvctl member remove"},
		{"replica differs", func(s *kvdpb.StatusResponse, _ *census) {
			raise(s, &kvdpb.Alarm{Type: kvdpb.Alarm_CORRUPT, Cause: kvdpb.Alarm_CHECK, Shards: []uint64{7}})
		}, kvdpb.Problem_ALARM_CORRUPT, "its replica of shard 7 differs", "kvctl shard rebuild 7"},
		{"little room", func(s *kvdpb.StatusResponse, _ *census) { disk(s).Free = reserve * 3 / 2 },
			kvdpb.Problem_DISK_NEARLY_FULL, "less than 1024 MiB", "df -h /data"},
		{"certificate ends", func(s *kvdpb.StatusResponse, _ *census) { certificate(s).LeftSeconds = 5 * daily },
			kvdpb.Problem_CERTIFICATE_ENDS, "(--cert-file) expires in 5 days", "openssl x509 -noout -subject -issuer -enddate -in /tls/cert.pem"},
		{"certificate ended", func(s *kvdpb.StatusResponse, _ *census) { certificate(s).LeftSeconds = -3 * hour },
			kvdpb.Problem_CERTIFICATE_ENDS, "expired 3 hours ago", "openssl"},
		{"an expired CA", func(s *kvdpb.StatusResponse, _ *census) {
			certificate(s).CaSubject, certificate(s).LeftSeconds = "CN=old", -3*hour
		},
			kvdpb.Problem_CERTIFICATE_ENDS, `"CN=old" of m2 (--cert-file) expired 3 hours ago: certificates that depend on this CA`, "openssl storeutl"},
		{"own certificate", func(s *kvdpb.StatusResponse, _ *census) {
			certificate(s).LeftSeconds, certificate(s).Setting, certificate(s).Path = daily, "auto-tls", "/data/fixtures/client/cert.pem"
		}, kvdpb.Problem_CERTIFICATE_ENDS, "(--auto-tls)", "rm -r /data/fixtures/client"},
		{"certificate gone", func(s *kvdpb.StatusResponse, _ *census) { certificate(s).Error = "no such file" },
			kvdpb.Problem_CERTIFICATE_ENDS, "cannot be read: no such file", "ls -l /tls/cert.pem"},
		{"damage", func(s *kvdpb.StatusResponse, _ *census) { s.Members[1].Report.DamagedReplicas = 2 },
			kvdpb.Problem_REPLICAS_DAMAGED, "2 replicas of m2 have lost data", "kvctl shard list"},
	} {
		t.Run(row.fault, func(t *testing.T) {
			s, k := well(), &census{revision: 99}
			require.Empty(t, findProblems(s, k, name))
			row.harm(s, k)
			found := findProblems(s, k, name)
			require.Len(t, found, 1)
			require.Equal(t, row.kind, found[0].Kind)
			require.Contains(t, found[0].What, row.what)
			require.Contains(t, found[0].Command, row.command)
			require.NotEmpty(t, found[0].Advice)
			require.LessOrEqual(t, len(found[0].Shards), maxShards)

			s.Tenant = "a"
			command := findProblems(s, k, name)[0].Command
			require.Equal(t, strings.Count(command, "kvctl "), strings.Count(command, "kvctl --tenant a "), command)
			require.NotContains(t, command, " member ", "a tenant's users cannot change its members")
		})
	}
}

// After quorum is lost, the status must not advise removing members: the members that are down are
// needed to regain it.
func TestNoRemovalIsAdvisedWithoutQuorum(t *testing.T) {
	s := well()
	s.LeaderMemberId, s.VotersUp = 0, 1
	for _, m := range s.Members[1:] {
		m.Up, m.Report = false, nil
	}
	k := &census{}
	k.lost.add(7)
	found := findProblems(s, k, name)
	require.Len(t, found, 3)
	require.Equal(t, kvdpb.Problem_NO_MAJORITY, found[0].Kind)
	require.Equal(t, "kvctl snapshot save snapshots/", found[0].Command)
	for _, p := range found[1:] {
		require.Equal(t, kvdpb.Problem_MEMBER_DOWN, p.Kind)
		require.Empty(t, p.Command)
	}
}

func TestRecoverySignalIsReportedInsteadOfAnElection(t *testing.T) {
	s := well()
	s.LeaderMemberId = 0
	s.Problems = findProblems(s, &census{}, name)
	found := withRecoverySignal(s, "m1")
	require.Len(t, found, 1)
	require.Contains(t, found[0].What, "recovery.signal")
	require.Equal(t, "kvctl recover --dry-run", found[0].Command)
}

func TestShortLivedCertificateWarnsOnlyNearExpiry(t *testing.T) {
	s := well()
	c := s.Members[0].Report.Certificates[0]
	c.LifetimeSeconds, c.LeftSeconds = daily, 7*hour
	require.Empty(t, findProblems(s, &census{}, name))
	c.LeftSeconds = 5 * hour
	require.Len(t, findProblems(s, &census{}, name), 1)
}

func TestStatusCountsShardsByHealth(t *testing.T) {
	shard := func(id uint64, phase string, owner uint64, members ...uint64) router.ShardInfo {
		d := &kvdpb.Descriptor{Shard: id}
		for _, m := range members {
			d.Replicas = append(d.Replicas, &kvdpb.Replica{Member: m})
		}
		return router.ShardInfo{Descriptor: d, Status: &kvdpb.ReplicaStatus{
			Phase: phase, OwnerMember: owner, Revision: int64(id), Traffic: &kvdpb.Traffic{Reads: float64(id)},
		}}
	}
	moving := shard(4, "splitting", 1, 1, 2, 3)
	moving.Operation = clusterstate.Splitting
	infos := []router.ShardInfo{shard(1, "serving", 1, 1, 2, 3), shard(2, "following", 4, 1, 2, 4),
		shard(3, "serving", 4, 3, 4, 5), moving, shard(5, "serving", 2, 1, 2)}
	infos = append(infos, router.ShardInfo{Descriptor: &kvdpb.Descriptor{Shard: 6, Replicas: infos[0].Descriptor.Replicas}})
	up := map[uint64]bool{1: true, 2: true, 3: true}
	k := count(infos, up, 3, name)
	require.Equal(t, []uint64{3}, k.lost.ids)
	require.Equal(t, []uint64{2, 6}, k.electing.ids)
	require.Equal(t, []uint64{5}, k.thin.ids)
	require.EqualValues(t, 6, k.counts.Total)
	require.EqualValues(t, 3, k.counts.Serving)
	require.EqualValues(t, 3, k.counts.UnderReplicated)
	require.EqualValues(t, 1, k.counts.Changing)
	require.EqualValues(t, 2, k.owned[1])
	require.EqualValues(t, 5, k.revision)
	require.Len(t, k.operations, 1)

	busy := busiestShards(infos, 2, name)
	require.Len(t, busy, 2)
	require.EqualValues(t, 5, busy[0].Shard)
	require.EqualValues(t, 4, busy[1].Shard)
}

func TestBusiestPrefixesAreSummedOverMembers(t *testing.T) {
	traffic := func(reads float64) *kvdpb.Traffic { return &kvdpb.Traffic{Reads: reads} }
	reports := map[uint64]*kvdpb.MemberReport{
		1: {Prefixes: []*kvdpb.PrefixTraffic{{Prefix: []byte("a/"), Traffic: traffic(3)}, {Prefix: []byte("b/"), Traffic: traffic(2)}},
			Absences: []*kvdpb.Absence{{MemberId: 3, Seconds: 5}}},
		2: {Prefixes: []*kvdpb.PrefixTraffic{{Prefix: []byte("b/"), Traffic: traffic(2)}}, Clients: []*kvdpb.ClientTraffic{{Address: "x"}},
			Absences: []*kvdpb.Absence{{MemberId: 3, Seconds: 50}}},
	}
	prefixes, clients := busiestOf(reports, 1)
	require.Len(t, prefixes, 1)
	require.Equal(t, "b/", string(prefixes[0].Prefix))
	require.InDelta(t, 4, prefixes[0].Traffic.Reads, 0.001)
	require.Len(t, clients, 1)
	require.EqualValues(t, 50, absent(reports, 3))
	require.EqualValues(t, unknownSeconds, absent(reports, 2))
}

func TestStatusDoesNotPromiseAnElectionThatNeedsAFullDisk(t *testing.T) {
	s, k := well(), &census{}
	s.LeaderMemberId, s.Members[0].Report.Disks[0].Free = 0, 0
	k.electing.add(7)
	for _, p := range findProblems(s, k, name)[:2] {
		require.Contains(t, p.Advice, "seconds; check again")
	}
	s.Members[1].Up, s.Members[1].Report, s.VotersUp = false, nil, 2
	for _, p := range findProblems(s, k, name)[:2] {
		require.Contains(t, p.Advice, "restart m2 or free up disk space on m1")
	}
}

func TestElectionAdviceNamesTheHungDisksThatPreventQuorum(t *testing.T) {
	for advice, hung := range map[string]safety.Members{"takes 1 to 2 seconds": safety.Of(1), "hung disks (m1, m3)": safety.Of(1, 3)} {
		p, s := lookAtThree(t, nil, hung), well()
		s.LeaderMemberId = 0
		problems := findProblems(s, &census{hung: hungInLostGroups(p.Groups, p.Faults(""), name)}, name)
		require.Equal(t, kvdpb.Problem_NO_LEADER, problems[0].Kind)
		require.Contains(t, problems[0].Advice, advice)
	}
}

func TestFailingRoutesAreNoProblemOfTheirOwnWithoutALeader(t *testing.T) {
	route, disk := &kvdpb.Problem{Kind: kvdpb.Problem_ROUTE_FAILING}, &kvdpb.Problem{Kind: kvdpb.Problem_DISK_SLOW}
	for kind, listed := range map[kvdpb.Problem_Kind]bool{
		kvdpb.Problem_NO_MAJORITY: false, kvdpb.Problem_NO_LEADER: false, kvdpb.Problem_SHARDS_LOST: true,
	} {
		problems := withFaults([]*kvdpb.Problem{{Kind: kind}}, []*kvdpb.Problem{route, disk})
		require.Equal(t, listed, slices.Contains(problems, route), kind)
		require.Contains(t, problems, disk)
	}
}

func TestFullStandbyIsNotAdvisedToCompactOrDelete(t *testing.T) {
	s := well()
	s.StandbyFor, s.Alarms = "http://etcd:2379", []*kvdpb.Alarm{{Member: 2, Type: kvdpb.Alarm_NO_SPACE, Cause: kvdpb.Alarm_QUOTA}}
	problems := findProblems(s, &census{revision: 99}, name)
	require.Len(t, problems, 1)
	require.Equal(t, "kvctl alarm disarm", problems[0].Command)
	require.Contains(t, problems[0].Advice, "raise the quota")
	require.NotRegexp(t, "compact|delete", problems[0].Advice)
}

func TestQuotaAlarmAdvisesCompactionOnlyIfItFreesSpace(t *testing.T) {
	const quota, compact = 1000, "kvctl compaction --physical 99 && kvctl alarm disarm"
	for _, row := range []struct {
		name          string
		size, history int64
		command       string
	}{
		{"live keys only", 1000, 0, "kvctl space"},
		{"too little history for a lowered quota", 3000, 1000, "kvctl space"},
		{"history", 1000, 400, compact},
		{"space was freed", 100, 0, "kvctl alarm disarm"},
	} {
		t.Run(row.name, func(t *testing.T) {
			s := well()
			s.Alarms = []*kvdpb.Alarm{{Member: 2, Type: kvdpb.Alarm_NO_SPACE, Cause: kvdpb.Alarm_QUOTA}}
			r := s.Members[1].Report
			r.QuotaBytes, r.StoreBytes, r.HistoryBytes = quota, row.size, &row.history
			problems := findProblems(s, &census{revision: 99}, name)
			require.Len(t, problems, 1)
			require.Equal(t, row.command, problems[0].Command)
			require.Contains(t, problems[0].Advice, "raise the quota")
		})
	}
}
