package router

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

type withHeader interface{ GetHeader() *pb.ResponseHeader }

func TestCompetingWriteJoinsTheNextGroup(t *testing.T) {
	const replicaRevision = 1000
	writes := map[string]func(context.Context, *Router, string) (withHeader, error){
		"put": func(ctx context.Context, r *Router, key string) (withHeader, error) {
			return r.Put(ctx, &pb.PutRequest{Key: []byte(key)})
		},
		"delete": func(ctx context.Context, r *Router, key string) (withHeader, error) {
			return r.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte(key)})
		},
		"txn": func(ctx context.Context, r *Router, key string) (withHeader, error) {
			return r.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{op1(key)}})
		},
	}
	for _, c := range []struct {
		gateway uint64
		key     string
		txns    int
		joins   bool
	}{
		{gateway: byOwner, key: "a", txns: 2, joins: true},
		{gateway: 3, key: "a", txns: 2, joins: true},
		{gateway: 3, key: "b", txns: 2},
		{gateway: 3, key: "a", txns: 1},
	} {
		for name, write := range writes {
			t.Run(fmt.Sprintf("%s %+v", name, c), func(t *testing.T) {
				withGroups(t, func(t *testing.T, w *groupWorld) {
					w.resume, w.rev = make(chan struct{}), replicaRevision
					var wg sync.WaitGroup
					defer wg.Wait()
					for range c.txns {
						wg.Go(func() {
							_, err := w.member(3).router.Txn(t.Context(), &pb.TxnRequest{Success: []*pb.RequestOp{op1("z"), op1("a")}})
							assert.NoError(t, err)
						})
						synctest.Wait()
					}
					wg.Go(func() {
						resp, err := write(t.Context(), w.member(c.gateway).router, c.key)
						assert.NoError(t, err)
						if revision := resp.GetHeader().GetRevision(); c.joins {
							assert.EqualValues(t, byOwner+1, revision)
						} else {
							assert.GreaterOrEqual(t, revision, int64(replicaRevision))
						}
					})
					synctest.Wait()
					close(w.resume)
				})
			})
		}
	}
}
