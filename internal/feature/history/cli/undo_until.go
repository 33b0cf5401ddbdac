package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/backup/archive"
	"github.com/kvd-io/kvd/internal/cli/exitcode"
	"github.com/kvd-io/kvd/internal/cli/parse"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// presentKeys is the number of keys per Range request when the undo reads the current keys from
	// the cluster. mergedBytes is the approximate size of each page of keys to restore that kvctl
	// sends to the cluster.
	presentKeys = 200
	mergedBytes = 128 << 10
)

// pager returns keys in sorted order, one page per call. Page(true) starts again at the first key.
// archive.Past is an example.
type pager interface {
	Page(first bool) ([]*kvdpb.HistoryKey, error)
}

// untilInBackup locates the revision of --until in the backup. It returns nil if --until is not
// set, or if the cluster's own history still has that revision.
func (u *undoRun) untilInBackup(ctx context.Context, to archive.Wanted) (*archive.Wanted, error) {
	if u.until == "" && u.req.Until == 0 {
		return nil, nil
	}
	at, err := parse.Time(u.until, u.now())
	if err != nil {
		return nil, exitcode.Wrap(cobrautl.ExitBadArgs, err)
	}
	reach, err := u.history.Reach(ctx, &kvdpb.HistoryReachRequest{})
	switch {
	case err != nil:
		return nil, u.explain(err)
	case u.until == "" && u.req.Until >= reach.Oldest.GetRevision(), u.until != "" && reach.Timed != nil && at.UnixMilli() >= reach.Timed.UnixMillis:
		return nil, nil
	}
	until, err := archive.Resolve(ctx, to.From, []*archive.Catalog{to.Catalog}, archive.Point{Time: at, Revision: u.req.Until})
	switch {
	case err != nil:
		return nil, fmt.Errorf("--until is older than the cluster's history, and cannot be read from the backup: %w", err)
	case until.Revision < to.Revision:
		return nil, exitcode.Wrap(cobrautl.ExitBadArgs, errors.New("--until is before --to"))
	}
	// The cluster's history no longer has the --until revision, so the request uses the cluster's
	// current revision as the end of the undo instead. Record that revision now, so that all steps
	// of the undo use the same one.
	until.Prefix, u.until, u.req.Until, u.untilStored = to.Prefix, "", reach.Newest.GetRevision(), until.Revision
	return &until, nil
}

// presentPages reads the keys with a prefix from the cluster, at one revision.
type presentPages struct {
	ctx          context.Context
	kv           etcdserverpb.KVClient
	prefix, next []byte
	revision     int64
}

// Page implements pager.
func (p *presentPages) Page(first bool) (keys []*kvdpb.HistoryKey, _ error) {
	if first {
		if p.next = p.prefix; len(p.next) == 0 {
			p.next = []byte{0}
		}
	}
	resp, err := p.kv.Range(p.ctx, &etcdserverpb.RangeRequest{
		Key: p.next, RangeEnd: []byte(clientv3.GetPrefixRangeEnd(string(p.prefix))), Revision: p.revision, Limit: presentKeys,
	}, grpc.MaxCallRecvMsgSize(math.MaxInt32))
	for _, kv := range resp.GetKvs() {
		p.next = append(slices.Clone(kv.Key), 0)
		keys = append(keys, &kvdpb.HistoryKey{
			Key: kv.Key, Value: kv.Value, CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision, Version: kv.Version, Lease: kv.Lease,
		})
	}
	return keys, err
}

// keptSince computes the state that an undo restores if --until is older than the cluster's
// history. A key that has changed since --until keeps its current value. Every other key gets the
// value that it had at --to.
type keptSince struct {
	// states holds three cursors over the keys: as of --to, as of --until, and as they are now.
	states [3]cursor
	// kept counts the keys that are left alone because they have changed since --until.
	kept int
}

type cursor struct {
	pager
	page  []*kvdpb.HistoryKey
	ended bool
}

// Page implements pager.
func (k *keptSince) Page(first bool) (keys []*kvdpb.HistoryKey, _ error) {
	if first {
		k.kept = 0
	}
	for size := 0; size < mergedBytes; first = false {
		row, err := k.next(first)
		if err != nil || row == [3]*kvdpb.HistoryKey{} {
			return keys, err
		}
		then, until, now := row[0], row[1], row[2]
		result := then
		if until.GetModRevision() != now.GetModRevision() || !bytes.Equal(until.GetValue(), now.GetValue()) {
			if result = now; !sameValue(then, until) && !sameValue(then, now) {
				k.kept++
			}
		}
		if result != nil {
			keys, size = append(keys, result), size+len(result.Key)+len(result.Value)
		}
	}
	return keys, nil
}

func sameValue(a, b *kvdpb.HistoryKey) bool {
	return (a == nil) == (b == nil) && bytes.Equal(a.GetValue(), b.GetValue())
}

// next advances to the next key, and returns its versions at --to, at --until and now. An entry is
// nil if the key did not exist at that point.
func (k *keptSince) next(first bool) (row [3]*kvdpb.HistoryKey, err error) {
	var least []byte
	for i := range k.states {
		c := &k.states[i]
		if first || len(c.page) == 0 && !c.ended {
			if c.page, err = c.Page(first); err != nil {
				return row, err
			}
			c.ended = len(c.page) == 0
		}
		if !c.ended && (least == nil || bytes.Compare(c.page[0].Key, least) < 0) {
			least = c.page[0].Key
		}
	}
	for i := range k.states {
		if c := &k.states[i]; !c.ended && bytes.Equal(c.page[0].Key, least) {
			row[i], c.page = c.page[0], c.page[1:]
		}
	}
	return row, nil
}
