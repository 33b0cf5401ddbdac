package simulation

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// maxStaleness is how much earlier than a requested time the state of a standby may be.
const maxStaleness = 10 * time.Second

// sourceModel is the history of a standby's source, as a stock watch delivers it.
type sourceModel struct {
	events []*mvccpb.Event
	writes []sourceWrite
	// last is the revision of the last event. newest is the same, except after the restore.
	last, newest int64
	// frozen is set once the source has been restored.
	frozen bool
	// seen holds the states that were read from the standby.
	seen []seenState
}

type sourceWrite struct {
	began, ended time.Time
	revision     int64
}

type seenState struct {
	revision int64
	keys     []string
}

// read adds the events up to a write.
func (m *sourceModel) read(ctx context.Context, source *clientv3.Client, w sourceWrite) error {
	m.newest = w.revision
	if m.frozen {
		return nil
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for resp := range source.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(m.last+1)) {
		for _, e := range resp.Events {
			m.events, m.last = append(m.events, (*mvccpb.Event)(e)), e.Kv.ModRevision
		}
		if m.last >= w.revision {
			m.writes = append(m.writes, w)
			return nil
		}
	}
	return errors.New("the watch ended")
}

// describedKey is a key with its metadata, in one of the messages that carry it.
type describedKey interface {
	GetKey() []byte
	GetValue() []byte
	GetCreateRevision() int64
	GetModRevision() int64
	GetVersion() int64
	GetLease() int64
}

func describeKeys[K describedKey](keys []K) (all []string) {
	for _, k := range keys {
		all = append(all, fmt.Sprintf("%s=%s %d/%d/%d/%x", k.GetKey(), k.GetValue(), k.GetCreateRevision(), k.GetModRevision(), k.GetVersion(), k.GetLease()))
	}
	return slices.Sorted(slices.Values(all))
}

func (m *sourceModel) at(revision int64) []string {
	keys := map[string]*mvccpb.KeyValue{}
	for _, e := range m.events {
		if e.Kv.ModRevision > revision {
			break
		}
		keys[string(e.Kv.Key)] = e.Kv
		if e.Type == mvccpb.Event_DELETE {
			delete(keys, string(e.Kv.Key))
		}
	}
	return describeKeys(slices.Collect(maps.Values(keys)))
}

func (x *following) expectState(what string, revision int64, got []string) {
	if want := x.model.at(revision); !slices.Equal(want, got) {
		x.Fail("%s equals no revision of the source: at revision %d it has %q instead of %q", what, revision, got, want)
	}
}

// expectTime checks that a time has resolved to a revision that the source had then, or shortly
// before.
func (x *following) expectTime(what string, at time.Time, revision int64) {
	for _, w := range x.model.writes {
		if w.began.After(at) && w.revision <= revision || w.ended.Before(at.Add(-maxStaleness)) && w.revision > revision {
			x.Fail("%s resolves %v to revision %d, but revision %d was written at %v", what, at, revision, w.revision, w.ended)
		}
	}
}

// observe keeps reading the standby's keys, and checks that each leased key has its lease.
func (x *following) observe() {
	for rng := x.newRand(); !x.stopped(); time.Sleep(upTo(rng, 500*time.Millisecond)) {
		cli := pick(rng, x.standby.members).cli
		_ = within(time.Second, func(ctx context.Context) error { // members may be down
			before, err := cli.Get(ctx, "", clientv3.WithPrefix())
			if err != nil {
				return err
			}
			x.model.seen = append(x.model.seen, seenState{before.Header.Revision, describeKeys(before.Kvs)})
			leases, err := cli.Leases(ctx)
			if err != nil {
				return err
			}
			after, err := cli.Get(ctx, "written")
			for _, kv := range before.Kvs {
				known := kv.Lease == 0 || slices.Contains(leases.Leases, clientv3.LeaseStatus{ID: clientv3.LeaseID(kv.Lease)})
				if !known && err == nil && after.Header.Revision == before.Header.Revision {
					x.Fail("the standby has the key %s at revision %d, but not its lease %x", kv.Key, before.Header.Revision, kv.Lease)
				}
			}
			return err
		})
	}
}

// someTime returns a random time since the backup began.
func (x *following) someTime() time.Time {
	return x.began.Add(upTo(x.rng, time.Since(x.began))).Truncate(time.Millisecond)
}

// checkSeen checks the states that were observed. No write may be in progress.
func (x *following) checkSeen() {
	for _, s := range x.model.seen {
		x.expectState("the standby", s.revision, s.keys)
	}
	x.model.seen = nil
}

// checkHistory reads past revisions and times from the standby.
func (x *following) checkHistory(last int64) {
	x.checkSeen()
	history := kvdpb.NewHistoryClient(x.standby.members[0].cli.ActiveConnection())
	for i := range 20 {
		revision, at := pick(x.rng, x.model.events).Kv.ModRevision, x.someTime()
		if i == 0 {
			revision = last
		}
		x.until(recoveryTimeout, "reading the standby's history", func(ctx context.Context) error {
			var keys []*kvdpb.HistoryKey
			stream, err := history.Range(ctx, &kvdpb.HistoryRangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Revision: revision})
			if err == nil {
				err = receiveAll(stream.Recv, func(part *kvdpb.HistoryRangeResponse) { keys = append(keys, part.Kvs...) })
			}
			if err == nil {
				x.expectState("the standby's history", revision, describeKeys(keys))
			} else if revision == last || !errors.Is(rpctypes.Error(err), rpctypes.ErrCompacted) {
				return err
			}
			found, err := history.Resolve(ctx, &kvdpb.HistoryResolveRequest{Moment: &kvdpb.HistoryResolveRequest_UnixMillis{UnixMillis: at.UnixMilli()}})
			if err == nil {
				x.expectTime("the standby", at, found.Moments[0].Revision)
				x.Counts["times resolved by standbys"]++
			} else if status.Code(err) != codes.OutOfRange {
				return err
			}
			return nil
		})
	}
}

// checkBackup reads revisions and times from the standby's backup, which must reach last.
func (x *following) checkBackup(last int64) {
	err := x.AddMachine().Exec(func(dir string) error {
		ctx := context.Background()
		target, err := backuptarget.Parse(backupTarget)
		if err != nil {
			return err
		}
		files, err := store.Open(ctx, target)
		if err != nil {
			return err
		}
		lines, err := archive.Timelines(ctx, files)
		if err != nil || len(lines) != 1 || lines[0].Source() == 0 {
			return cmp.Or(err, fmt.Errorf("expected one timeline that names its source:%s", archive.DescribeTimelines(lines)))
		}
		for i := range 12 {
			p := pick(x.rng, []archive.Point{{Revision: pick(x.rng, x.model.events).Kv.ModRevision}, {Time: x.someTime()}})
			if i == 0 {
				p = archive.Point{Revision: last}
			}
			wanted, err := archive.Resolve(ctx, archive.Place{Store: files}, lines, p)
			if err == nil && !p.Time.IsZero() {
				x.expectTime("the backup", p.Time, wanted.Revision)
			}
			if err == nil {
				err = x.checkPast(ctx, wanted, dir)
			}
			if err != nil && i == 0 { // other points may be in a gap
				return err
			}
		}
		return nil
	})
	if err != nil {
		x.Fail("reading the standby's backup: %v", err)
	}
}

func (x *following) checkPast(ctx context.Context, wanted archive.Wanted, dir string) error {
	past, err := archive.ReadPast(ctx, wanted, dir)
	if err != nil {
		return err
	}
	keys, err := past.Page(true)
	if err == nil {
		x.expectState("the backup", wanted.Revision, describeKeys(keys))
		x.Counts["states of standbys' backups"]++
	}
	return errors.Join(err, past.Close())
}
