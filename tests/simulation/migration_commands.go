package simulation

import (
	"context"
	"errors"
	"math/rand/v2"
	"path"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	migrateclient "github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/internal/whole"
)

// migrateCommand is one execution of `kvctl migrate`, on its own simulated machine.
type migrateCommand struct {
	x       *migration
	name    string
	machine *whole.Machine
	// from and to are the command's clients of the source and the destination. status is the
	// destination's standby status when the command started.
	from, to *clientv3.Client
	status   *kvdpb.StandbyStatus
	dir      string
	ctrlC    context.CancelFunc

	// interruption describes how the command will be interrupted, or is nil. calls counts the RPCs
	// of the command's current step, by method.
	interruption *callInterruption
	calls        map[string]int
	// killIn simulates a kill during the cleanup that follows Ctrl-C. It is the number of RPCs that
	// remain until the command is killed. 0 means that no kill is planned.
	killIn int
	// outside is a channel of functions that run outside the command's simulated process. They
	// therefore keep running after the command has exited.
	outside chan func()

	// disturbed is set if the command was interrupted, ran during a fault, or may be rejected.
	disturbed, ended bool
	err              error
	done             chan struct{}
}

// callEffect is what happens to the RPC at which a command is interrupted: it is not sent, its
// reply is lost, or it arrives late.
type callEffect string

const (
	callNotSent   callEffect = "before the call"
	callReplyLost callEffect = "after the call, whose reply is lost"
	callDelayed   callEffect = "during the call, which arrives late"
)

// interruptionCause is the reason why a command is interrupted, such as a kill or a connection
// error.
type interruptionCause string

const (
	causeKill        interruptionCause = "kill"
	causeCtrlC       interruptionCause = "Ctrl-C"
	causeConnection  interruptionCause = "connection error"
	causeMemberFault interruptionCause = "member fault"
)

// callInterruption describes how a kvctl command is interrupted, and at which RPC. RPCs are counted
// from the start of the given migration step.
type callInterruption struct {
	step migrateclient.Step
	// left is the number of RPCs until the interruption, or 0 once it has happened.
	left     int
	counting bool
	cause    interruptionCause
	effect   callEffect
}

// maxCountedCalls limits how many calls of the same RPC method can be chosen as the point at which
// a command is interrupted, per migration step. Without this limit, nearly all interruptions would
// hit the most frequent calls, which are status polls and key reads.
const maxCountedCalls = 4

var errCommandKilled = errors.New("killed")

// newInterruption plans the interruption of a kvctl command at a random RPC. RPCs are counted from
// the start of the given migration step, and the argument calls is the highest count that can be
// chosen. It returns nil, meaning no interruption, unless wanted is true.
func (x *migration) newInterruption(wanted bool, step migrateclient.Step, calls int) *callInterruption {
	if !wanted {
		return nil
	}
	return &callInterruption{
		step: step, counting: step == "", left: 1 + x.rng.IntN(calls),
		cause:  pick(x.rng, []interruptionCause{causeKill, causeKill, causeCtrlC, causeCtrlC, causeConnection, causeMemberFault, causeMemberFault}),
		effect: pick(x.rng, []callEffect{callNotSent, callReplyLost, callDelayed}),
	}
}

// run starts a command, which connects and reads the destination's status as kvctl does.
func (x *migration) run(dest *round, name string, at *callInterruption, do func(context.Context, *migrateCommand) error) *migrateCommand {
	c := &migrateCommand{
		x: x, name: name, machine: x.AddMachine(), interruption: at,
		calls: map[string]int{}, outside: make(chan func(), 1), done: make(chan struct{}),
	}
	x.commands = append(x.commands, c)
	x.Counts["migrate "+name]++
	x.Note("OPERATION migrate %s on %s", name, c.machine.Name)
	go func() { (<-c.outside)() }()
	c.machine.Spawn(func(root string) (err error) {
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		c.dir, c.ctrlC = root, cancel
		if c.from, err = c.connect(x.round); err != nil {
			return err
		}
		if c.to, err = c.connect(dest); err != nil {
			return err
		}
		short, end := context.WithTimeout(ctx, callTimeout)
		defer end()
		if c.status, err = kvdpb.NewStandbyAdminClient(c.to.ActiveConnection()).Status(short, &kvdpb.StandbyStatusRequest{}); err != nil {
			return err
		}
		return do(ctx, c)
	})
	return c
}

func migrateStart(ctx context.Context, c *migrateCommand) error {
	replicator, err := c.attach(nil)
	if err != nil {
		return err
	}
	return replicator.Run(ctx)
}

func migrateSwitch(ctx context.Context, c *migrateCommand) error {
	if migrateclient.Replaced(c.status) != nil {
		return nil
	}
	replicator, err := c.attach(nil)
	if err == nil {
		_, err = replicator.Switch(ctx, migrateclient.Turn{Client: c.from, MaxPause: 10 * time.Second, ClientsMoved: true, OnStep: c.enterStep})
	}
	return err
}

func migrateAbort(ctx context.Context, c *migrateCommand) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	return migrateclient.Abort(ctx, c.from, c.to)
}

func (c *migrateCommand) attach(progress func(migrateclient.Progress)) (*migrateclient.Replicator, error) {
	return migrateclient.Attach(c.from, c.status, migrateclient.Config{
		Standby: c.to, Dir: c.dir, Place: c.machine.Name, OnProgress: progress,
		OnTrouble: func(err error) { c.x.Note("retrying: %v", err) },
	})
}

func (c *migrateCommand) enterStep(step migrateclient.Step) {
	c.x.Note("step %s", step)
	c.calls = map[string]int{}
	if at := c.interruption; at != nil && at.step == step {
		at.counting = true
	}
}

// connect returns a client of one or all members of a cluster, whose calls can be interrupted.
func (c *migrateCommand) connect(cluster *round) (*clientv3.Client, error) {
	unary := func(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		return c.intercept(path.Base(method),
			func() error { return invoke(ctx, method, req, reply, conn, opts...) },
			func() { c.deliverLate(cluster, method, req, reply) })
	}
	streams := func(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer,
		opts ...grpc.CallOption) (grpc.ClientStream, error) {
		s := &migrateStream{c: c, method: path.Base(method)}
		ctx, s.cancel = context.WithCancel(ctx)
		var err error
		s.ClientStream, err = open(ctx, desc, conn, method, opts...)
		return s, err
	}
	config := clientv3.Config{Logger: zap.NewNop(), DialKeepAliveTime: 2 * time.Second, DialKeepAliveTimeout: 6 * time.Second,
		DialOptions: []grpc.DialOption{grpc.WithNoProxy(), grpc.WithChainUnaryInterceptor(unary), grpc.WithChainStreamInterceptor(streams)}}
	for _, m := range cluster.members {
		if m != c.x.avoided {
			config.Endpoints = append(config.Endpoints, m.cli.Endpoints()[0])
		}
	}
	if c.x.rng.IntN(2) == 0 {
		config.Endpoints = []string{pick(c.x.rng, config.Endpoints)}
	}
	return c.x.connectAsRoot(config)
}

// migrateStream wraps a gRPC stream so that each sent or received message counts as an RPC at which
// the command can be interrupted.
type migrateStream struct {
	grpc.ClientStream
	c      *migrateCommand
	method string
	cancel context.CancelFunc
}

// SendMsg implements grpc.ClientStream.
func (s *migrateStream) SendMsg(m any) error { return s.pass(" send", s.ClientStream.SendMsg, m) }

// RecvMsg implements grpc.ClientStream.
func (s *migrateStream) RecvMsg(m any) error { return s.pass(" receive", s.ClientStream.RecvMsg, m) }

func (s *migrateStream) pass(direction string, transfer func(any) error, m any) error {
	call := func() error { return transfer(m) }
	err := s.c.intercept(s.method+direction, call, func() { _ = call() })
	if errors.Is(err, errConnectionLost) {
		s.cancel()
	}
	return err
}

var errConnectionLost = status.Error(codes.Unavailable, "the connection was lost")

// intercept wraps each RPC of the kvctl command, so that the simulator can interrupt the command at
// that RPC. It takes two functions. The first performs the RPC normally. The second sends the
// request without waiting for the reply, and is used to simulate a request that arrives late.
func (c *migrateCommand) intercept(method string, call func() error, delay func()) error {
	x, at := c.x, c.interruption
	if c.killIn > 0 {
		if c.killIn--; c.killIn == 0 {
			x.ExitProgram(errCommandKilled)
		}
	}
	if !c.due(method) {
		return call()
	}
	c.disturbed = true
	if at.cause == causeMemberFault {
		x.Note("FAULT at %s", method)
		c.runOutside(func() { x.failMember(c) })
		return call()
	}
	switch at.effect {
	case callReplyLost:
		_ = call()
		time.Sleep(upTo(x.rng, 20*time.Millisecond)) // a message that was already sent may still be in transit
	case callDelayed:
		delay()
	}
	x.Note("FAULT %s of migrate %s at %s, %s", at.cause, c.name, method, at.effect)
	x.Counts[string(at.cause)]++
	switch at.cause {
	case causeKill:
		x.ExitProgram(errCommandKilled)
	case causeCtrlC:
		c.ctrlC()
		c.killIn = max(x.rng.IntN(12)-7, 0)
	}
	return errConnectionLost
}

// due counts an RPC, and reports whether the command must be interrupted at this RPC. Only the most
// recently started command is interrupted. Open is the last RPC of a cutover, so an interruption
// that has not happened yet always happens at Open.
func (c *migrateCommand) due(method string) bool {
	at := c.interruption
	if at == nil || !at.counting || at.left == 0 || c != c.x.commands[len(c.x.commands)-1] {
		return false
	}
	c.calls[method]++
	if method == "Open" {
		at.left = 0
	} else if c.calls[method] <= maxCountedCalls {
		at.left--
	}
	return at.left == 0
}

func (c *migrateCommand) runOutside(do func()) {
	c.x.aftermath.Add(1)
	c.outside <- func() {
		defer c.x.aftermath.Done()
		do()
	}
}

// deliverLate sends a copy of a request over another connection after a short delay. This simulates
// a request that the network delays, and that the server executes although the client has canceled
// it.
func (c *migrateCommand) deliverLate(cluster *round, method string, req, reply any) {
	if _, ok := req.(proto.Message); !ok {
		return // a rollback's transactions are already encoded, and are lost instead
	}
	req, reply = proto.Clone(req.(proto.Message)), proto.Clone(reply.(proto.Message))
	c.runOutside(func() {
		time.Sleep(upTo(c.x.rng, time.Millisecond<<c.x.rng.IntN(6)))
		err := within(callTimeout, func(ctx context.Context) error {
			return cluster.anyClient(c.x.rng).ActiveConnection().Invoke(ctx, method, req, reply)
		})
		c.x.Note("the delayed %s returned: %v", path.Base(method), err)
	})
}

// failMember injects a fault into one member of the source or the destination, and later heals it.
// The fault often lasts until the cutover has finished, so that the member misses the cutover.
func (x *migration) failMember(during *migrateCommand) {
	cluster := pick(x.rng, []*round{x.round, x.round, x.dest})
	if x.rollsBack {
		cluster = x.dest // the source stands in for etcd, but would skip revisions after a fault
	}
	m := pick(x.rng, cluster.members)
	f := pick(x.rng, []struct {
		name   string
		strike func()
	}{
		{"kill", m.Kill}, {"power-loss", m.PowerOff}, {"pause", m.Pause}, {"pause", m.Pause},
		{"isolate", func() { cluster.setLinks(m, cluster.others(m), cut, cut) }},
		{"stall-raft", func() { cluster.setLinks(m, cluster.others(m), stalled(whole.RaftConns), stalled(whole.RaftConns)) }},
	})
	for _, c := range x.commands {
		c.disturbed = true
	}
	x.Note("FAULT %s of %s", f.name, m.Name)
	x.Counts[string(causeMemberFault)]++
	f.strike()
	if during.name == "switch" && x.rng.IntN(3) > 0 {
		select {
		case <-during.done:
		case <-time.After(14 * time.Second):
		}
		time.Sleep(upTo(x.rng, time.Second))
	} else {
		time.Sleep(upTo(x.rng, 8*time.Second))
	}
	cluster.heal()
	cluster.awaitReady("after a fault")
	x.until(recoveryTimeout, "all members respond after a fault", func(ctx context.Context) error {
		for _, m := range cluster.members {
			if _, err := m.cli.AlarmList(ctx); err != nil {
				return err
			}
		}
		return nil
	})
}

// upTo returns a uniformly distributed duration below a limit.
func upTo(rng *rand.Rand, limit time.Duration) time.Duration {
	return time.Duration(rng.Int64N(int64(limit)))
}
