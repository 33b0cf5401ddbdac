package router

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// PastRange matches the reference model, also below the compaction revision, where Range fails.
func TestHistoricalRangeMatchesReferenceModel(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		w := newWorld(t, 3, "b", "d")
		drawWorld(rt, w)
		w.member(2).without[100] = true // member 2 must read this shard remotely
		if rapid.Bool().Draw(rt, "split") {
			w.member(3).lagging = w.current
			w.split("c")
		}
		w.oldest = rapid.Int64Range(1, w.rev).Draw(rt, "oldest")
		w.compact = rapid.Int64Range(w.oldest, w.rev).Draw(rt, "compacted")
		for range 5 {
			req := drawRange(rt, w)
			req.Revision = rapid.Int64Range(1, w.rev).Draw(rt, "moment")
			want := w.twin(req)
			want.Header.Revision = req.Revision
			for _, m := range w.members {
				got := &pb.RangeResponse{}
				err := m.router.PastRange(context.Background(), proto.Clone(req).(*pb.RangeRequest), func(part *pb.RangeResponse) error {
					got.Kvs = append(got.Kvs, part.Kvs...)
					got.Header, got.More, got.Count = part.Header, part.More, part.Count
					return nil
				})
				if req.Revision < w.oldest {
					requireStatus(t, rpctypes.ErrGRPCCompacted, err)
					continue
				}
				if err != nil || !proto.Equal(got, want) {
					rt.Fatalf("member %d, %v:\n%v, %v, want\n%v", m.id, req, got, err, want)
				}
				if _, err := m.router.Range(context.Background(), req); req.Revision < w.compact {
					requireStatus(t, rpctypes.ErrGRPCCompacted, err)
				}
			}
		}
	})
}

func TestPaginatedHistoricalReadReturnsEveryKeyOnce(t *testing.T) {
	w := newWorld(t, 2, "k0040")
	w.fill(100, 64<<10)
	w.member(2).without[100] = true
	w.oldest, w.compact = 2, 101
	for _, m := range w.members {
		for _, limit := range []int64{0, 7} {
			q := PastQuery{Key: []byte("k0010"), RangeEnd: []byte("k0060"), Revision: 51, Limit: limit}
			var keys []string
			for pages := 0; q.Key != nil; pages++ {
				page, err := m.router.ReadPast(context.Background(), q)
				require.NoError(t, err)
				require.Equal(t, int64(51), page.Revision)
				require.LessOrEqual(t, len(page.Kvs), 10)
				for _, kv := range page.Kvs {
					keys = append(keys, string(kv.Key))
				}
				q.Key = page.Next
				require.Less(t, pages, 20)
			}
			require.Len(t, keys, 40)
			for i, key := range keys {
				require.Equal(t, fmt.Sprintf("k%04d", i+10), key)
			}
		}
	}
	_, err := w.member(1).router.ReadPast(context.Background(), PastQuery{Key: []byte("k"), Revision: 1})
	requireStatus(t, rpctypes.ErrGRPCCompacted, err)
	_, err = w.member(1).router.ReadPast(context.Background(), PastQuery{Key: []byte("k"), Revision: 102})
	requireStatus(t, rpctypes.ErrGRPCFutureRev, err)
}

func TestKeyVersionsAreListedNewestFirst(t *testing.T) {
	w := newWorld(t, 2)
	r := w.member(1).router
	for _, value := range []string{"a", "b", "", "c"} { // revisions 2 to 5
		if value == "" {
			_, err := r.DeleteRange(context.Background(), &pb.DeleteRangeRequest{Key: []byte("k")})
			require.NoError(t, err)
			continue
		}
		put(t, r, "k", value)
	}
	put(t, r, "other", "x")
	w.compact = 6
	w.member(2).without[100] = true
	for _, tc := range []struct {
		oldest, before int64
		limit          uint32
		want           string
		next           int64
	}{
		{1, 0, 10, "5:c 4:- 3:b 2:a ", 0},
		{1, 0, 3, "5:c 4:- 3:b ", 3},
		{1, 3, 3, "2:a ", 0},
		{1, 2, 3, "", 0},
		{3, 0, 10, "5:c 4:- 3:b ", 0},
		{4, 0, 10, "5:c 4:- ", 0},
		{6, 0, 10, "5:c ", 0}, // written before the oldest readable revision
	} {
		w.oldest = tc.oldest
		for _, m := range w.members {
			resp, err := m.router.Versions(context.Background(),
				&kvdpb.HistoryVersionsRequest{Key: []byte("k"), Before: tc.before, Limit: tc.limit, Values: true})
			require.NoError(t, err)
			got := ""
			for _, v := range resp.Versions {
				value := string(v.Value)
				if v.Deleted {
					value = "-"
				}
				got += fmt.Sprintf("%d:%s ", v.Moment.Revision, value)
			}
			require.Equal(t, tc.want, got, "%+v", tc)
			require.Equal(t, tc.next, resp.Next, "%+v", tc)
		}
	}
}
