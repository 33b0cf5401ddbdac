package poll

import (
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Members are those who are asked, through clients of type C.
type Members[C any] struct {
	// Self is who asks.
	Self   uint64
	Alive  func(member uint64) bool
	Conn   func(member uint64) (grpc.ClientConnInterface, error)
	Client func(grpc.ClientConnInterface) C
	// Timeout bounds the question to one member.
	Timeout time.Duration
}

var errDown = errors.New("it is down")

// Ask puts a question to a member, this one or another.
func Ask[C, Q, A any](ctx context.Context, m Members[C], member uint64, q Q, here func(context.Context, Q) (A, error),
	there func(C, context.Context, Q, ...grpc.CallOption) (A, error)) (answer A, err error) {
	if member == m.Self {
		return here(ctx, q)
	}
	if !m.Alive(member) {
		return answer, errDown
	}
	conn, err := m.Conn(member)
	if err != nil {
		return answer, err
	}
	ctx, cancel := context.WithTimeout(ctx, m.Timeout)
	defer cancel()
	return there(m.Client(conn), ctx, q)
}

// All asks members at once, and hands their answers over in the members' order. It fails only
// because ctx has ended.
func All[A any](ctx context.Context, members []*kvdpb.Member, ask func(member uint64) (A, error),
	take func(*kvdpb.Member, A)) (silent []*kvdpb.SilentMember, err error) {
	answers, errs := make([]A, len(members)), make([]error, len(members))
	var wg sync.WaitGroup
	for i, m := range members {
		wg.Go(func() { answers[i], errs[i] = ask(m.Id) })
	}
	wg.Wait()
	for i, m := range members {
		if errs[i] != nil {
			silent = append(silent, silence(m, errs[i]))
		} else {
			take(m, answers[i])
		}
	}
	return silent, status.FromContextError(ctx.Err()).Err()
}

func silence(m *kvdpb.Member, err error) *kvdpb.SilentMember {
	silent := &kvdpb.SilentMember{MemberId: m.Id, Name: m.Name}
	switch {
	case errors.Is(err, errDown):
		silent.Why = errDown.Error()
	case status.Code(err) == codes.Unimplemented:
		silent.Why, silent.OlderRelease = "it runs an older release that does not report this", true
	default:
		silent.Why = "it does not respond: " + status.Convert(err).Message()
	}
	return silent
}
