package migrate

import (
	"context"
	"fmt"
	"io"
	"math"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/lease"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// requestPool is the memory that all tenants of a test share for their requests.
const requestPool = 4 << 20

// tenant is a tenant that is being restored or migrated into.
type tenant struct {
	*fake
	*Restorer
	budget    *memlimit.Budget
	restoring bool
}

// bothImports runs a test once with a restore and once with a migration.
func bothImports(t *testing.T, test func(*testing.T, *tenant)) {
	for name, restoring := range map[string]bool{"restore": true, "migration": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(t, newTenant(t, restoring)) })
		})
	}
}

func newTenant(t *testing.T, restoring bool) *tenant {
	f := newFake(t)
	n := &tenant{fake: f, restoring: restoring, budget: memlimit.NewPools(8 * requestPool).Open(), Restorer: &Restorer{
		Standby: f.service(),
		Send: func(context.Context, *kvdpb.HistoryRequest) ([]*kvdpb.HistoryAnswer, error) {
			return nil, f.step("write")
		},
		Leases: func(context.Context) ([]lease.Info, lease.Info, error) { return nil, lease.Info{}, nil },
	}}
	n.Standby.cfg.Admission = &admission.Control{Memory: n.budget}
	n.Standby.cfg.Secret = func() ([]byte, error) { return make([]byte, authstate.SecretBytes), nil }
	if restoring {
		_, err := n.Begin(t.Context(), &kvdpb.RestoreBeginRequest{Source: 5, Restore: &kvdpb.StandbyRestore{Revision: 1000}})
		require.NoError(t, err)
	} else {
		beginSession(t, n.Standby, 1)
	}
	return n
}

// upload is a stream of either kind, whose messages come from next.
type upload struct {
	grpc.ServerStream
	ctx  context.Context
	next func() (proto.Message, error)
}

func (u *upload) Context() context.Context { return u.ctx }
func (u *upload) SendMsg(any) error        { return nil }

func (u *upload) RecvMsg(m any) error {
	part, err := u.next()
	if err != nil {
		return err
	}
	return transfer(part, m)
}

// send imports the parts that next returns, until it returns nil.
func (n *tenant) send(ctx context.Context, next func(i int) *kvdpb.StandbyWrite) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	i := -1
	u := &upload{ctx: ctx, next: func() (proto.Message, error) {
		i++
		part := next(i)
		switch {
		case part == nil:
			return nil, io.EOF
		case n.restoring:
			return &kvdpb.RestoreBatch{Session: 1, Events: part.Events, Leases: part.Leases}, nil
		}
		part.Session = 1
		return part, nil
	}}
	if n.restoring {
		return n.Import(&grpc.GenericServerStream[kvdpb.RestoreBatch, kvdpb.RestoreRangeStatus]{ServerStream: u})
	}
	return n.Standby.Write(&grpc.GenericServerStream[kvdpb.StandbyWrite, kvdpb.StandbyStatus]{ServerStream: u})
}

func (n *tenant) users(ctx context.Context, users *kvdpb.AuthState) (err error) {
	if n.restoring {
		_, err = n.Finish(ctx, &kvdpb.RestoreFinishRequest{Session: 1, Users: users})
	} else {
		_, err = n.Standby.Users(ctx, &kvdpb.StandbyUsersRequest{Session: 1, Users: users})
	}
	return err
}

// deletion returns one revision that deletes 1,000 keys in each of its parts.
func deletion(parts int) func(int) *kvdpb.StandbyWrite {
	return func(i int) *kvdpb.StandbyWrite {
		if i >= parts {
			return nil
		}
		part := &kvdpb.StandbyWrite{}
		for sub := int64(1000 * i); len(part.Events) < 1000; sub++ {
			part.Events = append(part.Events, &kvdpb.HistoryEvent{Revision: 2, Sub: sub, Key: fmt.Append(nil, sub), Deleted: true})
		}
		if i == parts-1 {
			part.Upto = 2
		}
		return part
	}
}

func only(part *kvdpb.StandbyWrite) func(int) *kvdpb.StandbyWrite {
	return func(i int) *kvdpb.StandbyWrite {
		if i > 0 {
			return nil
		}
		return part
	}
}

func asAdministrator(ctx context.Context) context.Context {
	return peer.NewContext(ctx, &peer.Peer{AuthInfo: reqctx.Administrator{}})
}

func TestImportIsLimitedByItsDecodedSize(t *testing.T) {
	bothImports(t, func(t *testing.T, n *tenant) {
		for name, parts := range map[string]func(int) *kvdpb.StandbyWrite{
			"300 KB of deletions":         deletion(20),
			"one message of empty events": only(&kvdpb.StandbyWrite{Events: make([]*kvdpb.HistoryEvent, 50_000)}),
			"endless values": func(i int) *kvdpb.StandbyWrite {
				return &kvdpb.StandbyWrite{Events: []*kvdpb.HistoryEvent{{Revision: 2, Sub: int64(i), Key: []byte("k"), Value: make([]byte, 1<<20)}}}
			},
		} {
			// Reading ahead would use up the small account for sessions first.
			err := n.send(t.Context(), func(i int) *kvdpb.StandbyWrite { <-time.After(time.Millisecond); return parts(i) })
			require.Equal(t, codes.FailedPrecondition, status.Code(err), "%s: %v", name, err)
			require.ErrorContains(t, err, "kvctl --tenant", name)
			require.Zero(t, n.budget.Bytes(), name)
			<-time.After(time.Minute) // the stream's goroutine ends
		}
		require.Empty(t, n.steps)
		require.NoError(t, n.send(asAdministrator(t.Context()), deletion(20)))
		require.Contains(t, n.steps, "write")
	})
}

func TestImportWaitsForMemoryInsteadOfFailing(t *testing.T) {
	bothImports(t, func(t *testing.T, n *tenant) {
		other, ok := n.budget.Requests.Reserve(requestPool, nil)
		require.True(t, ok)
		done := make(chan error, 1)
		go func() { done <- n.send(t.Context(), deletion(10)) }()
		synctest.Wait()
		require.Equal(t, 1, n.budget.Requests.Stats().Waiting)
		other.Release()
		require.NoError(t, <-done)
		require.Contains(t, n.steps, "write")
		require.Zero(t, n.budget.Bytes())
		<-time.After(time.Minute) // the budget's timers end
	})
}

func TestStalledImportGivesUpItsMemory(t *testing.T) {
	bothImports(t, func(t *testing.T, n *tenant) {
		done := make(chan error, 1)
		go func() {
			done <- n.send(t.Context(), func(i int) *kvdpb.StandbyWrite {
				if i == 10 {
					<-t.Context().Done()
				}
				return deletion(11)(i)
			})
		}()
		synctest.Wait()
		put := admission.Request{Control: n.Standby.cfg.Admission}
		require.NoError(t, put.ReserveBody(t.Context(), requestPool, nil))
		put.End()
		require.Equal(t, errEvicted, <-done)
		<-time.After(time.Minute) // the budget's timers end
	})
}

func TestImportRejectsWhatOrdinaryRequestsCannotCreate(t *testing.T) {
	bothImports(t, func(t *testing.T, n *tenant) {
		valid := &kvdpb.StandbyLease{Id: 1, Ttl: 5}
		for name, part := range map[string]*kvdpb.StandbyWrite{
			"no key":       {Events: []*kvdpb.HistoryEvent{{Revision: 2}}},
			"order":        {Events: at(3, 2)},
			"revision":     {Events: at(maxRevision)},
			"TTL":          {Leases: []*kvdpb.StandbyLease{{Id: 2, Ttl: lease.MaxTTL + 1}}},
			"lease ID":     {Leases: []*kvdpb.StandbyLease{{Ttl: 5}}},
			"one position": {Events: append(at(2), at(2)...)},
		} {
			part.Leases = append(part.Leases, valid)
			require.Contains(t, []codes.Code{codes.InvalidArgument, codes.OutOfRange}, status.Code(n.send(t.Context(), only(part))), name)
		}
		require.Empty(t, n.steps)

		n.fails = func(string) error { return memlimit.ErrExhausted }
		require.Equal(t, errTooManyLeases, n.send(t.Context(), only(&kvdpb.StandbyWrite{Leases: []*kvdpb.StandbyLease{valid}})))
	})
}

func TestImportedUsersAreCheckedAndNormalized(t *testing.T) {
	state := func(revision uint64, cost int) *kvdpb.AuthState {
		return &kvdpb.AuthState{Enabled: true, Revision: revision, Recent: []*kvdpb.AuthOutcome{{Id: 1}}, Users: []*kvdpb.AuthUser{{
			Name: "root", Roles: []string{"root", "a", "root"}, Generation: 99, PasswordHash: fmt.Appendf(nil, "$2a$%02d$%053d", cost, 0),
		}}}
	}
	bothImports(t, func(t *testing.T, n *tenant) {
		require.ErrorContains(t, n.users(t.Context(), state(5, 31)), "bcrypt cost 31")
		require.ErrorContains(t, n.users(t.Context(), state(1<<62, 10)), "auth revision")
		n.Standby.cfg.AdmitUsers = func(*kvdpb.AuthState) error { return memlimit.ErrExhausted }
		require.Equal(t, memlimit.ErrExhausted, n.users(t.Context(), state(5, 14)))
		require.False(t, n.state.Auth.Enabled())

		require.NoError(t, n.users(asAdministrator(t.Context()), state(5, 31)))
		require.Equal(t, []string{"a", "root"}, n.state.Auth.User("root").Roles)
		require.EqualValues(t, 5, n.state.Auth.User("root").Generation)
		require.Empty(t, n.state.Auth.Meta().Recent)
	})
}

func TestImportedRevisionsLeaveTheBackupRestorable(t *testing.T) {
	ctx, n := t.Context(), newTenant(t, true)
	_, err := n.Finish(ctx, &kvdpb.RestoreFinishRequest{Session: 1, Bump: maxRevision / 2})
	require.Equal(t, codes.InvalidArgument, status.Code(err))
	_, err = n.Finish(asAdministrator(ctx), &kvdpb.RestoreFinishRequest{Session: 1, Bump: maxRevision})
	require.Equal(t, codes.InvalidArgument, status.Code(err))
	_, err = n.Begin(ctx, &kvdpb.RestoreBeginRequest{
		Source: 5, Restore: &kvdpb.StandbyRestore{Revision: 1000}, Options: &kvdpb.RestoreOptions{Bump: math.MaxInt64},
	})
	require.Equal(t, codes.InvalidArgument, status.Code(err))
	_, err = n.Finish(asAdministrator(ctx), &kvdpb.RestoreFinishRequest{Session: 1, Bump: maxRevision / 2})
	require.NoError(t, err)

	n = newTenant(t, false)
	_, err = n.Standby.Copy(ctx, &kvdpb.StandbyCopyRequest{Session: 1, Exact: maxRevision})
	require.Equal(t, codes.InvalidArgument, status.Code(err))
	require.Equal(t, codes.InvalidArgument, status.Code(n.send(ctx, only(&kvdpb.StandbyWrite{Upto: maxRevision}))))
}

func TestImportedNamesAreOneLine(t *testing.T) {
	n := newTenant(t, false)
	_, err := n.Standby.Follow(t.Context(), &kvdpb.StandbyFollow{Source: 5, Name: "a\x1b[2J"})
	require.ErrorContains(t, err, "control character")
	_, err = n.Begin(t.Context(), &kvdpb.RestoreBeginRequest{Source: 5, Restore: &kvdpb.StandbyRestore{Timeline: "a\nb", Revision: 1}})
	require.ErrorContains(t, err, "control character")
}

func TestPageOfLongKeysIsLimitedInBytes(t *testing.T) {
	s := newTenant(t, false).Standby
	s.cfg.StreamRange = func(_ context.Context, _ *etcdserverpb.RangeRequest, send func(*etcdserverpb.RangeResponse) error) (err error) {
		for err == nil {
			err = send(&etcdserverpb.RangeResponse{Kvs: []*mvccpb.KeyValue{{Key: []byte(strings.Repeat("k", maxPageBytes/2))}}})
		}
		return err
	}
	page, err := s.Keys(t.Context(), &kvdpb.StandbyKeysRequest{Session: 1})
	require.NoError(t, err)
	require.Len(t, page.Keys, 2)
	require.True(t, page.More)
}
