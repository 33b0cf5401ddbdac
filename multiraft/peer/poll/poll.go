package poll

import (
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Members describes how to query members through gRPC clients of type C.
type Members[C any] struct {
	// Self is the ID of the local member.
	Self   uint64
	Alive  func(member uint64) bool
	Conn   func(member uint64) (grpc.ClientConnInterface, error)
	Client func(grpc.ClientConnInterface) C
	// Timeout limits a request to another member.
	Timeout time.Duration
}

var errDown = errors.New("it is down")

// Query sends request q to a member. If that is the local member, Query calls the function `here`
// directly. Otherwise it calls the gRPC method `there`.
func Query[C, Q, A any](ctx context.Context, m Members[C], member uint64, q Q, here func(context.Context, Q) (A, error),
	there func(C, context.Context, Q, ...grpc.CallOption) (A, error)) (response A, err error) {
	if member == m.Self {
		return here(ctx, q)
	}
	if !m.Alive(member) {
		return response, errDown
	}
	conn, err := m.Conn(member)
	if err != nil {
		return response, err
	}
	ctx, cancel := context.WithTimeout(ctx, m.Timeout)
	defer cancel()
	return there(m.Client(conn), ctx, q)
}

// All queries the members concurrently, and passes their responses to take in member order. It
// returns the members that did not respond, and an error only if ctx is done.
func All[A any](ctx context.Context, members []*kvdpb.Member, query func(member uint64) (A, error),
	take func(*kvdpb.Member, A)) (silent []*kvdpb.SilentMember, err error) {
	responses, errs := make([]A, len(members)), make([]error, len(members))
	var wg sync.WaitGroup
	for i, m := range members {
		wg.Go(func() { responses[i], errs[i] = query(m.Id) })
	}
	wg.Wait()
	for i, m := range members {
		if errs[i] != nil {
			silent = append(silent, silence(m, errs[i]))
		} else {
			take(m, responses[i])
		}
	}
	return silent, status.FromContextError(ctx.Err()).Err()
}

func silence(m *kvdpb.Member, err error) *kvdpb.SilentMember {
	why := errDown.Error()
	if !errors.Is(err, errDown) {
		why = "it does not respond: " + status.Convert(err).Message()
	}
	return &kvdpb.SilentMember{MemberId: m.Id, Name: m.Name, Why: why}
}
