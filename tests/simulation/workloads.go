package simulation

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// anyClient returns the client of a random member.
func (r *round) anyClient(rng *rand.Rand) *clientv3.Client { return pick(rng, r.gateways()).cli }

// enableAuth enables authentication. All clients of the round are root from then on.
func enableAuth(r *round) {
	r.until(0, "enabling authentication", func(ctx context.Context) error {
		cli := r.members[0].cli
		for _, name := range []string{"root", "guest"} {
			_, addRole := cli.RoleAdd(ctx, name)
			_, addUser := cli.UserAdd(ctx, name, "secret")
			_, grant := cli.UserGrantRole(ctx, name, name)
			if err := errors.Join(addRole, addUser, grant); err != nil {
				return err
			}
		}
		_, err := cli.AuthEnable(ctx)
		return err
	})
	r.reconnect(func(m *member) string { return m.cli.Endpoints()[0] }, r.logIn(r.members[0], "root"))
}

func (r *round) logIn(m *member, user string) (token string) {
	r.until(recoveryTimeout, "logging in as "+user, func(ctx context.Context) error {
		resp, err := m.cli.Authenticate(ctx, user, "secret")
		if err == nil {
			token = resp.Token
		}
		return err
	})
	return token
}

// resumeWatches is a gRPC stream interceptor that simulates an application that reopens its watches
// after a "no leader" error. With authentication enabled, a member ends its watches with that error
// if it cannot check permissions. etcd's client does not resume a watch after that error by itself.
func (r *round) resumeWatches(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string,
	open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
	stream, err := open(ctx, desc, conn, method, options...)
	if err != nil || method != pb.Watch_Watch_FullMethodName {
		return stream, err
	}
	return resumedWatch{stream, func() { r.Note("%s ended a watch stream: no leader", conn.Target()) }}, nil
}

type resumedWatch struct {
	grpc.ClientStream
	ended func()
}

// RecvMsg implements grpc.ClientStream.
func (s resumedWatch) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if errors.Is(rpctypes.Error(err), rpctypes.ErrNoLeader) {
		s.ended()
		time.Sleep(200 * time.Millisecond)
		return status.Error(codes.Unavailable, "watch again")
	}
	return err
}

// changePermissions checks that granting or revoking a permission takes effect on every member
// before the call returns. Each iteration uses a new key, so that a delayed change from an earlier
// iteration cannot affect the result.
func changePermissions(r *round) {
	var guests []*clientv3.Client
	token := r.logIn(r.members[0], "guest")
	for _, m := range r.gateways() {
		guests = append(guests, r.connect(m.cli.Endpoints()[0], token))
	}
	r.repeat("permission changes", func(ctx context.Context, rng *rand.Rand, n int) error {
		key := fmt.Sprint("guest/", n)
		use := func() (err error) {
			if guest := pick(rng, guests); rng.IntN(2) == 0 {
				_, err = guest.Put(ctx, key, "")
			} else {
				_, err = guest.Get(ctx, key)
			}
			return err
		}
		if _, err := r.anyClient(rng).RoleGrantPermission(ctx, "guest", key, "", clientv3.PermissionType(clientv3.PermReadWrite)); err != nil {
			return err
		}
		if err := use(); errors.Is(err, rpctypes.ErrPermissionDenied) {
			r.Fail("stale permissions: access to %s was denied after it had been granted", key)
		}
		if _, err := r.anyClient(rng).RoleRevokePermission(ctx, "guest", key, ""); err != nil {
			return err
		}
		if err := use(); err == nil {
			r.Fail("stale permissions: access to %s was allowed after it had been revoked", key)
		}
		return nil
	})
}

// contendForLock runs two clients that read and overwrite the same key while holding etcd's mutex.
// The mutex and the key are in different shards. As long as a client holds the mutex, the other
// client must not change the key.
func contendForLock(r *round) {
	const guarded = "z/guarded"
	for range 2 {
		r.repeat("locks held", func(ctx context.Context, rng *rand.Rand, _ int) error {
			cli := r.anyClient(rng)
			session, err := concurrency.NewSession(cli, concurrency.WithTTL(2), concurrency.WithContext(ctx))
			if err != nil {
				return err
			}
			defer session.Orphan()
			lock := concurrency.NewMutex(session, "a/lock")
			if err := lock.Lock(ctx); err != nil {
				return err
			}
			before, err := cli.Get(ctx, guarded)
			if err != nil {
				return err
			}
			time.Sleep(between(rng, time.Millisecond, time.Second))
			written, err := cli.Txn(ctx).If(lock.IsOwner()).Then(clientv3.OpGet(guarded), clientv3.OpPut(guarded, lock.Key())).Commit()
			if err != nil {
				return err
			}
			if written.Succeeded {
				if then, now := describe(before.Kvs), describe(written.Responses[0].GetResponseRange().Kvs); then != now {
					r.Fail("two clients held the lock: %s read %q and overwrote %q", lock.Key(), then, now)
				}
			}
			return lock.Unlock(ctx)
		})
	}
}

// undoChanges writes keys under a new prefix, changes them, and checks that undo restores them.
func undoChanges(r *round) {
	r.repeat("undos", func(ctx context.Context, rng *rand.Rand, n int) error {
		prefix := fmt.Sprintf("u/%d/", n)
		want := fmt.Sprintf("%[1]schanged=old %[1]sdeleted=old", prefix)
		good, err := r.anyClient(rng).Txn(ctx).Then(clientv3.OpPut(prefix+"changed", "old"), clientv3.OpPut(prefix+"deleted", "old")).Commit()
		if err != nil {
			return err
		}
		bad, err := r.anyClient(rng).Txn(ctx).Then(
			clientv3.OpPut(prefix+"changed", "new"), clientv3.OpDelete(prefix+"deleted"), clientv3.OpPut(prefix+"created", "new")).Commit()
		if err != nil {
			return err
		}
		undo := kvdpb.NewUndoClient(r.anyClient(rng).ActiveConnection())
		progress, err := undo.Write(ctx, &kvdpb.UndoRequest{Prefix: []byte(prefix), To: good.Header.Revision, Until: bad.Header.Revision})
		for err == nil {
			_, err = progress.Recv()
		}
		if !errors.Is(err, io.EOF) {
			return err
		}
		after, err := r.anyClient(rng).Get(ctx, prefix, clientv3.WithPrefix())
		if err == nil && describe(after.Kvs) != want {
			r.Fail("undo left %q instead of %q", describe(after.Kvs), want)
		}
		return err
	})
}

func describe(kvs []*mvccpb.KeyValue) string {
	var all []string
	for _, kv := range kvs {
		all = append(all, fmt.Sprintf("%s=%s", kv.Key, kv.Value))
	}
	return strings.Join(all, " ")
}
