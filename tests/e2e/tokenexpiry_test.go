package e2e

import (
	"fmt"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestExpiredAuthTokenIsRejectedAndClientRenewsIt checks that after its TTL, every member rejects a
// token with etcd's "invalid auth token". A stock client with a user name and password must get a
// new token transparently, and its existing watch must continue.
func TestExpiredAuthTokenIsRejectedAndClientRenewsIt(t *testing.T) {
	private, _ := writeEd25519Keys(t)
	for kind, o := range map[string]cluster.Options{
		"simple": {Members: 3, Args: []string{"--bcrypt-cost=4", "--auth-token=simple", "--auth-token-ttl=2"}},
		// One member is enough here, because another test in authtokens_test.go covers JWT on
		// several members.
		"JWT": {Args: []string{"--bcrypt-cost=4", "--auth-token=jwt,sign-method=EdDSA,ttl=2s,priv-key=" + private}},
	} {
		t.Run(kind, func(t *testing.T) {
			c := testcluster.Start(t, o)
			addUsers(t, c, "alicepw")
			ctx := testcluster.Context(t)
			alice := testcluster.As(t, c, "alice", "alicepw", c.Members[0])
			_, err := alice.Put(ctx, "a/x", "0")
			must(t, "put", err)
			watched := alice.Watch(ctx, "a/", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
			<-watched
			through := c.Members[len(c.Members)-1]
			resp, err := testcluster.Client(t, c, through).Authenticate(ctx, "alice", "alicepw")
			must(t, "authenticate", err)
			must(t, "a new token", withToken(ctx, t, through, resp.Token))
			// Wait for twice the token's TTL, because etcd checks for expired simple tokens only
			// once per second.
			timeutil.Sleep(t.Context(), 4*time.Second)
			for _, m := range c.Members {
				refused(t, "ended token through "+m.Name, withToken(ctx, t, m, resp.Token), rpctypes.ErrInvalidAuthToken)
			}
			for i := range 2 {
				_, err = alice.Put(ctx, "a/x", fmt.Sprint(i+1))
				must(t, "put with a token that the client renewed", err)
			}
			seen := 0
			for seen < 2 {
				select {
				case r := <-watched:
					must(t, "watch", r.Err())
					seen += len(r.Events)
				case <-ctx.Done():
					t.Fatalf("the watch saw %d of 2 puts", seen)
				}
			}
		})
	}
}
