package replication

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

type disk = Disk

// cluster returns a cluster with three replicas and the members 1, 2 and so on. zones is empty, or
// has one letter per member.
func cluster(zones string, disks ...disk) *Capacity {
	layout, space := Layout{Replicas: 3, Shards: []*kvdpb.Descriptor{{}}}, NewSpace()
	for i, d := range disks {
		m := &kvdpb.Member{Id: uint64(i + 1), Name: "m"}
		if zones != "" {
			m.Zone = zones[i : i+1]
		}
		layout.Members, space.Disks[m.Id] = append(layout.Members, m), d
	}
	return NewCapacity(layout, space)
}

func TestRemainingSpace(t *testing.T) {
	small, large, shared := disk{Free: 300}, disk{Free: 9000}, disk{Free: 1200, FileSystem: 7}
	used := small.With(100)
	for name, c := range map[string]struct {
		*Capacity
		want int64
	}{
		"the smallest of three": {cluster("", small, large, large), 300},
		"four equal disks":      {cluster("", small, small, small, small), 400},
		"one huge disk":         {cluster("", small, small, small, large), 450},
		"a new member":          {cluster("", used, used, used, small), 300},
		"a replaced member":     {cluster("", used, used, small), 200},
		"a quota":               {cluster("", large, large, disk{Free: 9000, Quota: 50}), 50},
		"the smallest zone":     {cluster("abcc", small, large, large, large), 300},
		"two zones":             {cluster("abbb", small, large, large, large), 300},
		"a spare zone":          {cluster("abcd", small, large, large, large), 9100},
		"one file system":       {cluster("", shared, shared, shared, shared), 400},
		"a full disk":           {cluster("", used, used, disk{Free: -500, Stored: 100}), 0},
	} {
		got, known := c.Remaining()
		require.True(t, known, name)
		require.Equal(t, c.want, got, name)
	}
	_, known := cluster("", small, small, disk{Free: Unlimited}).Remaining()
	require.False(t, known)
}

func TestShortfallOfRemoval(t *testing.T) {
	d := disk{Free: 50, Stored: 300}
	require.EqualValues(t, 255, cluster("", d, d, d, d).Shortfall(1), "each member keeps a tenth for writes")
	require.Zero(t, cluster("", d, d, d, disk{Free: 340}).Shortfall(1))
	require.Zero(t, cluster("", d, d, d).Shortfall(1), "the replica count falls")
}

func TestMovesForSpace(t *testing.T) {
	full, empty, item := disk{Free: 200, Stored: 800}, disk{Free: 1000}, Item{Bytes: 60}
	relieves := func(from, to disk, item Item) bool { return cluster("", from, to).Relieves(1, 2, item) }
	require.True(t, relieves(full, empty, item))
	require.False(t, relieves(full, empty, Item{Bytes: 1}), "negligible")
	require.False(t, relieves(full, empty.With(700), item), "within the margin")
	require.False(t, relieves(empty.With(450), empty, item), "enough space")
	require.True(t, relieves(disk{Total: 1e6, Free: 1e4, Stored: 60}, empty, item), "another program fills the disk")

	full.FileSystem = 7
	neighbor := disk{Free: full.Free, FileSystem: 7}
	require.False(t, relieves(full, neighbor, item), "the same file system")
	require.True(t, cluster("", full, neighbor).Allows(1, 2, item))
	full.Quota = 900
	require.True(t, relieves(full, neighbor, item))
	require.False(t, relieves(full, neighbor, Item{Bytes: 60, Tenant: true}), "the quota does not count tenants")
}

func TestSurplusCausesNoMoves(t *testing.T) {
	item, other := Item{Bytes: 60}, disk{Free: 550, Stored: 450}
	receiver := disk{Free: 200, Stored: 400, Surplus: 400}
	require.False(t, cluster("", receiver, other).Relieves(1, 2, item), "the member is 40% full once it has freed the surplus")
	require.False(t, cluster("", disk{Free: 200, Stored: 800}, receiver).Relieves(1, 2, item), "it receives nothing until then")
	require.True(t, cluster("", disk{Free: 200, Stored: 700, Surplus: 100}, other).Relieves(1, 2, item), "too much data")
	require.True(t, cluster("", disk{Total: 1000, Free: 10, Stored: 400, Surplus: 500}, other).Relieves(1, 2, item), "hardly any free space")
}

// receiving returns a cluster whose member 1 has a disk of 1,000 bytes and 300 bytes of data. It
// receives a shard of 100 bytes, whose copy has 450 bytes. Member 2 is 75% full.
func receiving(done int64) *Capacity {
	layout := Layout{
		Replicas: 3, Members: []*kvdpb.Member{{Id: 1}, {Id: 2}},
		Shards: []*kvdpb.Descriptor{{Shard: 2, Replicas: []*kvdpb.Replica{{Replica: 4, Member: 1, Joining: true}}}},
	}
	space := NewSpace()
	space.Shards[2], space.Disks[2] = 100, disk{Free: 250, Stored: 750}
	space.AddReport(1, &kvdpb.MemberReport{
		StoreBytes: 300, Disks: []*kvdpb.DiskRoom{{Free: 700 - done}},
		Copies: []*kvdpb.ReplicaCopy{{Shard: 2, DoneBytes: done, TotalBytes: 450}},
	})
	return NewCapacity(layout, space)
}

func TestOversizedCopyInProgressCausesNoMoves(t *testing.T) {
	for _, done := range []int64{0, 50, 200, 450} {
		require.Zero(t, receiving(done).Pressure(1), done)
		require.False(t, receiving(done).Relieves(2, 1, Item{Bytes: 100}), done)
	}
}

func TestSurplusCountsIfThereIsNoSpaceToFreeIt(t *testing.T) {
	pressure := func(largestShard int64) float64 {
		space := NewSpace()
		space.Shards[2], space.Disks[1] = largestShard, disk{Free: 30, Stored: 450, Surplus: 520}
		return NewCapacity(Layout{Replicas: 3, Members: []*kvdpb.Member{{Id: 1}}}, space).Pressure(1)
	}
	require.Zero(t, pressure(20))
	require.Greater(t, pressure(40), 0.9)
}

func TestMemberThatMayBePausedHasNoSpace(t *testing.T) {
	reported := func(data, wal int64) disk {
		s := NewSpace()
		s.AddReport(1, &kvdpb.MemberReport{StoreBytes: 60, Disks: []*kvdpb.DiskRoom{{Free: data, Reserve: 100}, {Free: wal, Reserve: 100}}})
		return s.Disks[1]
	}
	require.EqualValues(t, 900, reported(1000, 125).Free)
	require.Negative(t, reported(124, 1000).Free, "above the reserve, but not recovered")
	require.True(t, cluster("", reported(1000, 50), disk{Free: 1000}).Relieves(1, 2, Item{Bytes: 60}), "a full WAL disk")
}

func TestShardLimitFollowsTheDisks(t *testing.T) {
	const gib = 1 << 30
	require.EqualValues(t, gib/4, ShardLimit([]int64{8 * gib, 4 * gib, 8 * gib, 9000 * gib}, 3))
	require.EqualValues(t, 3*gib, ShardLimit([]int64{0, 256 * gib, 256 * gib, 256 * gib}, 3))
	require.EqualValues(t, minShardLimit, ShardLimit([]int64{1}, 3))
	require.EqualValues(t, maxShardLimit, ShardLimit(nil, 3))
}

func TestCopyFitsOnlyIfItLeavesSpaceForWrites(t *testing.T) {
	for name, c := range map[string]struct {
		disk
		largest int64
	}{
		"a tenth of the disk":  {disk{Free: 400, Stored: 600}, 300},
		"a tenth of the quota": {disk{Free: 9000, Stored: 600, Quota: 1000}, 300},
		"a stale store size":   {disk{Free: 9000, Stored: 500, Shards: 600, Quota: 1000}, 300},
		"the margin":           {disk{Free: 400, Stored: 600, Margin: 250}, 150},
	} {
		require.True(t, cluster("", c.disk).Fits(1, Item{Bytes: c.largest}), name)
		require.False(t, cluster("", c.disk).Fits(1, Item{Bytes: c.largest + 1}), name)
	}
}

func TestNoCopyFitsThatItsReceiverWouldReject(t *testing.T) {
	const free, reserve = 30 << 20, 20 << 20
	space := NewSpace()
	space.AddReport(1, &kvdpb.MemberReport{Disks: []*kvdpb.DiskRoom{{Free: free, Reserve: reserve}}})
	spare := free - reserve - diskutil.CopyMargin(reserve)
	require.True(t, cluster("", space.Disks[1]).Fits(1, Item{Bytes: spare}))
	require.False(t, cluster("", space.Disks[1]).Fits(1, Item{Bytes: spare + 1}))
}

func TestTenantsCountWhereverTheirMembersAre(t *testing.T) {
	const seated, joining, leaving, gone = kvdpb.Seat_SEATED, kvdpb.Seat_JOINING, kvdpb.Seat_LEAVING, kvdpb.Seat_GONE
	// Host 4 is being removed, and host 3 has no space for the tenant.
	for name, states := range map[string]map[uint64]kvdpb.Seat_State{
		"on the removed host": {1: seated, 2: seated, 4: seated},
		"moving":              {1: seated, 2: seated, 4: leaving, 3: joining},
		"a member is missing": {1: seated, 2: seated, 4: gone},
	} {
		tenant, space := &kvdpb.Tenant{Number: 7}, NewSpace()
		for host, state := range states {
			tenant.Seats = append(tenant.Seats, &kvdpb.Seat{Host: host, State: state})
		}
		space.Tenants = map[uint32]int64{7: 300}
		space.Disks[1], space.Disks[2], space.Disks[3] = disk{Free: 900}, disk{Free: 900}, disk{Free: 100}
		members := []*kvdpb.Member{{Id: 1, Name: "m1"}, {Id: 2, Name: "m2"}, {Id: 3, Name: "m3"}}
		c := NewCapacity(Layout{Replicas: 3, Members: members, Tenants: []*kvdpb.Tenant{tenant}}, space)
		require.EqualValues(t, 300, c.Stored(), name)
		require.Positive(t, c.Shortfall(4), name)
		require.Equal(t, states[4] != gone, c.TenantBytes(4) == 300, name)
	}
}

func TestReplicaLimit(t *testing.T) {
	limit := func(free int64) int {
		d := disk{Free: free, Stored: 600} // three replicas of 1,000 bytes
		return cluster("", d, d, d, d, d).ReplicaLimit()
	}
	require.Equal(t, 3, limit(10))
	require.Equal(t, 4, limit(400))
	require.Zero(t, limit(600), "every member can hold all data")
	require.Zero(t, limit(Unlimited))

	// The estimate of the data can exceed the space, but replicas that exist do fit.
	full := cluster("", disk{Stored: 1000}, disk{Stored: 1000}, disk{Stored: 900})
	require.Equal(t, 2, full.ReplicaLimit())
	full.layout.Shards[0].Replicas = []*kvdpb.Replica{{Member: 1}, {Member: 2}, {Member: 3}}
	require.Zero(t, full.ReplicaLimit())
}
