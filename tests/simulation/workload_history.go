package simulation

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/history"
	"github.com/kvd-io/kvd/tests/traffic"
)

// expect registers a deferred check for a response that package history does not record. The check
// runs at the end of the round, when the log of all watch events is complete.
func (r *round) expect(check func(*history.Log)) { r.expectations = append(r.expectations, check) }

func keysAt(log *history.Log, revision int64) []*mvccpb.KeyValue {
	response, _ := log.At(revision).Apply(history.Request{Range: allKeys()}, revision+1)
	return response.Range.Kvs
}

// expectKeys registers a deferred check that got holds exactly the test keys that existed at the
// given revision.
func (r *round) expectKeys(what string, revision int64, got []*mvccpb.KeyValue) {
	r.expect(func(log *history.Log) { r.compareKeys(log, what, revision, got) })
}

func (r *round) compareKeys(log *history.Log, what string, revision int64, got []*mvccpb.KeyValue) {
	want := keysAt(log, revision)
	for i := range min(len(got), len(want)) {
		if !proto.Equal(got[i], want[i]) {
			r.Fail("%s has {%.200s} at revision %d instead of {%.200s}", what, got[i], revision, want[i])
		}
	}
	if len(got) != len(want) {
		r.Fail("%s has %d keys at revision %d instead of %d", what, len(got), revision, len(want))
	}
}

// readHistory reads past keys, key versions and the key tree through kvd's own APIs, which can also
// read revisions below the compaction revision.
func readHistory(r *round) {
	reads := []func(context.Context, *member, *rand.Rand) error{r.readPastKeys, r.readVersions, r.readTree}
	r.repeat("history reads", func(ctx context.Context, rng *rand.Rand, _ int) error {
		return pick(rng, reads)(ctx, pick(rng, r.gateways()), rng)
	})
}

func (r *round) readPastKeys(ctx context.Context, m *member, rng *rand.Rand) error {
	request := &kvdpb.HistoryRangeRequest{Key: []byte(traffic.Begin), RangeEnd: []byte(traffic.End), Revision: r.recentRevision(rng)}
	if rng.IntN(3) == 0 {
		request.SortOrder = kvdpb.HistoryRangeRequest_DESCEND
	}
	stream, err := kvdpb.NewHistoryClient(m.cli.ActiveConnection()).Range(ctx, request)
	if err != nil {
		return err
	}
	var got []*mvccpb.KeyValue
	err = receiveAll(stream.Recv, func(part *kvdpb.HistoryRangeResponse) {
		for _, kv := range part.Kvs {
			got = append(got, &mvccpb.KeyValue{
				Key: kv.Key, Value: kv.Value, CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision, Version: kv.Version, Lease: kv.Lease,
			})
		}
	})
	if request.SortOrder == kvdpb.HistoryRangeRequest_DESCEND {
		slices.Reverse(got)
	}
	if err == nil {
		r.expectKeys("the retained history", request.Revision, got)
	}
	return err
}

// readVersions reads a random key's most recent versions, and registers a check that they match the
// key's newest events with none missing.
func (r *round) readVersions(ctx context.Context, m *member, rng *rand.Rand) error {
	key, seen := traffic.Key(rng.IntN(traffic.Keys)), r.traffic.Seen()
	request := &kvdpb.HistoryVersionsRequest{Key: []byte(key), Limit: 1 + rng.Uint32N(20), Values: true}
	page, err := kvdpb.NewHistoryClient(m.cli.ActiveConnection()).Versions(ctx, request)
	if err != nil {
		return err
	}
	var got, want []string
	oldest := page.Oldest + 1
	for _, v := range page.Versions {
		seen = max(seen, v.Moment.Revision)
		if page.Next != 0 || v.Moment.Revision < oldest {
			oldest = v.Moment.Revision
		}
		got = append(got, fmt.Sprintf("%d:%s", v.Moment.Revision, v.Value))
	}
	r.expect(func(log *history.Log) {
		for _, revision := range slices.Backward(log.Revisions) {
			for _, e := range log.Events(revision) {
				if string(e.Kv.Key) == key && oldest <= revision && revision <= seen {
					want = append(want, fmt.Sprintf("%d:%s", revision, e.Kv.Value))
				}
			}
		}
		if !slices.Equal(got, want) {
			r.Fail("the versions of %s are %.20q instead of %.20q", key, got, want)
		}
	})
	return nil
}

// readTree reads all pages of the key tree, which groups keys by prefix and counts them. It
// registers a deferred check that the pages together count every key exactly once.
func (r *round) readTree(ctx context.Context, m *member, rng *rand.Rand) error {
	request := &kvdpb.TreeRequest{
		Prefix: []byte(traffic.Begin), Separator: []byte(pick(rng, []string{"/", "1"})), Revision: r.recentRevision(rng), Limit: 10 + rng.Uint32N(50),
	}
	var nodes []*kvdpb.TreeNode
	for more := true; more; more = len(request.From) > 0 {
		page, err := m.admin().Tree(ctx, request)
		if err != nil {
			return err
		} else if len(page.Gaps) > 0 {
			return fmt.Errorf("the tree has the gaps %v", page.Gaps)
		}
		nodes, request.From = append(nodes, page.Nodes...), page.Next
	}
	r.expect(func(log *history.Log) {
		left := keysAt(log, request.Revision)
		for _, node := range nodes {
			name, before := traffic.Begin+string(node.Name), len(left)
			left = slices.DeleteFunc(left, func(kv *mvccpb.KeyValue) bool {
				return string(kv.Key) == name || node.Children && strings.HasPrefix(string(kv.Key), name)
			})
			if keys := int64(before - len(left)); node.Keys > keys || node.Keys < keys && !node.AtLeast {
				r.Fail("the tree at revision %d has {%v} for %d keys", request.Revision, node, keys)
			}
		}
		if len(left) > 0 {
			r.Fail("the tree at revision %d lacks %s", request.Revision, left[0].Key)
		}
	})
	return nil
}
