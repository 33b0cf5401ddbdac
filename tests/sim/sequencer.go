package sim

import (
	"container/heap"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/sequencer"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// hop is the minimum one-way latency between members. hopTail is the mean of an exponentially
	// distributed extra delay.
	hop     = 250 * time.Microsecond
	hopTail = 50 * time.Microsecond
	// entryTime is the latency of committing a log entry.
	entryTime = 3 * time.Millisecond
)

// Step is a period with a constant load of Rate sequencer requests per second in the whole cluster.
// Half of the requests allocate a revision, and half read the current one.
type Step struct {
	For  time.Duration
	Rate float64
}

// StepResult holds the measurements of one step. Rates are per second.
type StepResult struct {
	Step
	// Messages is the message rate of one member, and Wishes is the mean number of requests that
	// are batched in a message.
	Messages, Wishes float64
	// Windows is how often per second the sequencer changes its reserved range of revisions. Each
	// change is an entry in the placement group's Raft log.
	Windows float64
	// Parked is the fraction of messages that the sequencer could not answer immediately.
	Parked float64
	// P50, P99 and Max are request latencies.
	P50, P99, Max time.Duration
	// Skipped is the most revisions that a crash of the sequencer would have skipped during this
	// step, which is the peak number of reserved but unused revisions. SkippedTime is how many
	// seconds this step's load takes to use that many revisions.
	Skipped     int64
	SkippedTime float64
	// Bytes is the mean size of a message plus its response.
	Bytes float64
}

// WindowSample is one measurement of the sequencer's revision window, the range of revisions that
// it has reserved in advance.
type WindowSample struct {
	At   time.Duration
	Rate float64
	// Left is the number of reserved revisions that are still unused. A crash of the sequencer
	// would skip them.
	Left int64
}

// requester is a member that sends requests to the sequencer, one message at a time.
type requester struct {
	number uint64
	// inFlight is set while the member waits for the response to its current message. The other two
	// fields are the time at which that message was sent, and the round-trip time of the previous
	// message. The requests in the current message were queued during that previous round trip.
	inFlight bool
	sent     time.Duration
	before   time.Duration
	// generation identifies the most recently scheduled request of this member. It increases each
	// time a request is scheduled. An event with an older generation is obsolete, for example
	// because the request rate has changed, and is ignored.
	generation int
	wants      int64
}

type kind uint8

const (
	arrives kind = iota
	asked
	answered
	extended
	relook
)

// sequencerEvent is an entry in the simulation's event queue.
type sequencerEvent struct {
	at         time.Duration
	order      int
	kind       kind
	member     int
	number     uint64
	generation int
	cmd        *kvdpb.PlacementCommand
}

type eventQueue []sequencerEvent

func (c eventQueue) Len() int { return len(c) }
func (c eventQueue) Less(i, j int) bool {
	return c[i].at < c[j].at || c[i].at == c[j].at && c[i].order < c[j].order
}
func (c eventQueue) Swap(i, j int) { c[i], c[j] = c[j], c[i] }
func (c *eventQueue) Push(x any)   { *c = append(*c, x.(sequencerEvent)) }
func (c *eventQueue) Pop() any {
	last := (*c)[len(*c)-1]
	*c = (*c)[:len(*c)-1]
	return last
}

// Sequencer simulates the sequencer and the members that query it, in virtual time.
type Sequencer struct {
	rng        *rand.Rand
	now        time.Duration
	eventQueue eventQueue
	order      int
	core       *sequencer.SequencerCore
	state      *clusterstate.State
	view       *clusterstate.View
	index      uint64
	requesters []requester
	rate       float64

	wantsExtension, extending bool
	relookAt                  time.Duration

	waits    []time.Duration
	requests int64
	messages int64
	failed   error

	Windows []WindowSample
}

// NewSequencer returns a simulation with the given number of members. The sequencer runs on the
// first.
func NewSequencer(seed uint64, members int) (*Sequencer, error) {
	s := &Sequencer{rng: rand.New(rand.NewPCG(seed, 1)), state: clusterstate.NewState(), requesters: make([]requester, members)}
	in := &kvdpb.PlacementInit{ClusterId: 1}
	for i := range members {
		in.Members = append(in.Members, memberRecord(uint64(i)+1, 0))
	}
	in.Shards = []*kvdpb.Descriptor{{Shard: clusterstate.FirstShard, Start: encodedKey(0), End: encodedKey(positions), Generation: 1,
		Replicas: []*kvdpb.Replica{{Member: 1, Replica: 1}}}}
	s.core = sequencer.NewSequencerCore(1, 1, 1, sequencer.SequencerHost{
		Clock:  func() time.Duration { return s.now },
		Reply:  s.reply,
		Extend: func() { s.wantsExtension = true },
	})
	for _, cmd := range []*kvdpb.PlacementCommand{
		{Command: &kvdpb.PlacementCommand_Init{Init: in}},
		{Command: &kvdpb.PlacementCommand_Claim{Claim: &kvdpb.Claim{Member: 1, Replica: 1, Incarnation: 1}}},
		{Command: &kvdpb.PlacementCommand_Serving{Serving: &kvdpb.PlacementServing{Epoch: 1, WindowEnd: 2}}},
	} {
		s.apply(cmd)
	}
	return s, s.failed
}

func (s *Sequencer) apply(cmd *kvdpb.PlacementCommand) {
	if res := s.state.Apply(cmd); res.Rejection != kvdpb.PlacementResult_NONE && s.failed == nil {
		s.failed = fmt.Errorf("placement refused %v: %s", cmd, res.Reason)
	}
	s.index++
	s.view = s.state.View(s.view, s.index)
	s.core.Observe(s.view)
}

func (s *Sequencer) plan(after time.Duration, h sequencerEvent) {
	s.order++
	h.at, h.order = s.now+after, s.order
	heap.Push(&s.eventQueue, h)
}

func (s *Sequencer) exponential(mean time.Duration) time.Duration {
	return time.Duration(s.rng.ExpFloat64() * float64(mean))
}

// poisson draws a number of requests from a Poisson distribution with the given mean.
func (s *Sequencer) poisson(mean float64) int64 {
	if mean > 50 {
		return max(int64(math.Round(mean+math.Sqrt(mean)*s.rng.NormFloat64())), 0)
	}
	n, p, limit := int64(0), s.rng.Float64(), math.Exp(-mean)
	for p > limit {
		n++
		p *= s.rng.Float64()
	}
	return n
}

// scheduleArrival schedules the next request of an idle member.
func (s *Sequencer) scheduleArrival(member int) {
	a := &s.requesters[member]
	a.generation++
	if s.rate > 0 {
		s.plan(s.exponential(time.Duration(float64(len(s.requesters))/s.rate*float64(time.Second))),
			sequencerEvent{kind: arrives, member: member, generation: a.generation})
	}
}

// request sends one message that carries the given number of requests.
func (s *Sequencer) request(member int, requests int64) {
	a := &s.requesters[member]
	allot := int64(0)
	for range min(requests, 64) {
		allot += int64(s.rng.IntN(2))
	}
	allot += max(requests-64, 0) / 2
	s.requests += requests
	s.messages++
	a.number++
	a.inFlight, a.sent, a.wants = true, s.now, allot
	if member == 0 {
		s.plan(0, sequencerEvent{kind: asked, member: member, number: a.number})
		return
	}
	s.plan(hop+s.exponential(hopTail), sequencerEvent{kind: asked, member: member, number: a.number})
}

// reply schedules the delivery of a response from the sequencer core.
func (s *Sequencer) reply(member, number uint64, _ int64, allotted bool) {
	if !allotted && s.failed == nil {
		s.failed = fmt.Errorf("a message of member %d was refused", member)
	}
	after := hop + s.exponential(hopTail)
	if member == 1 {
		after = 0
	}
	s.plan(after, sequencerEvent{kind: answered, member: int(member) - 1, number: number})
}

// Run simulates the steps in order, and returns the result of each.
func (s *Sequencer) Run(steps []Step) ([]StepResult, error) {
	var results []StepResult
	for _, step := range steps {
		results = append(results, s.step(step))
		if s.failed != nil {
			return nil, s.failed
		}
	}
	return results, nil
}

func (s *Sequencer) step(step Step) StepResult {
	s.rate = step.Rate
	for i := range s.requesters {
		if !s.requesters[i].inFlight {
			s.scheduleArrival(i)
		}
	}
	began, until := s.now, s.now+step.For
	s.waits, s.requests, s.messages = s.waits[:0], 0, 0
	stats := &s.core.Stats
	windows, parked := stats.Windows.Load(), stats.Parked.Load()
	bytes := s.core.RequestBytes + s.core.ResponseBytes
	r := StepResult{Step: step}
	next := began
	for len(s.eventQueue) > 0 && s.eventQueue[0].at <= until && s.failed == nil {
		for ; next <= s.eventQueue[0].at; next += 50 * time.Millisecond {
			left := s.left()
			s.Windows = append(s.Windows, WindowSample{At: next, Rate: step.Rate, Left: left})
			// Ignore the samples right after the request rate has changed. At that time, the number
			// of revisions that the sequencer reserves still reflects the previous rate.
			if next >= began+2*sequencer.WindowIdle {
				r.Skipped = max(r.Skipped, left)
			}
		}
		h := heap.Pop(&s.eventQueue).(sequencerEvent)
		s.now = h.at
		s.handle(h)
		s.drive()
	}
	s.now = until
	seconds := step.For.Seconds()
	r.Messages = float64(s.messages) / seconds / float64(len(s.requesters))
	r.Windows = float64(stats.Windows.Load()-windows) / seconds
	if s.messages > 0 {
		r.Wishes = float64(s.requests) / float64(s.messages)
		r.Parked = float64(stats.Parked.Load()-parked) / float64(s.messages)
		r.Bytes = float64(s.core.RequestBytes+s.core.ResponseBytes-bytes) / float64(s.messages)
	}
	if step.Rate > 0 {
		r.SkippedTime = float64(r.Skipped) / (step.Rate / 2)
	}
	slices.Sort(s.waits)
	if n := len(s.waits); n > 0 {
		r.P50, r.P99, r.Max = s.waits[n/2], s.waits[n*99/100], s.waits[n-1]
	}
	return r
}

// left returns the number of reserved but unused revisions, which a crash of the sequencer would
// skip now.
func (s *Sequencer) left() int64 {
	next, _ := s.core.Next()
	return s.view.WindowEnd - next
}

// Remembered returns the number of members for which the sequencer has cached its last response, so
// that it can answer a retry.
func (s *Sequencer) Remembered() int {
	_, n := s.core.Next()
	return n
}

func (s *Sequencer) handle(h sequencerEvent) {
	a := &s.requesters[h.member]
	switch h.kind {
	case arrives:
		if !a.inFlight && h.generation == a.generation {
			a.before = 0
			s.request(h.member, 1)
		}
	case asked:
		if h.member == 0 {
			if _, ok := s.core.Try(a.wants); ok {
				s.plan(0, sequencerEvent{kind: answered, number: h.number})
				return
			}
		}
		if err := s.core.Request(uint64(h.member)+1, h.number, a.wants); err != nil && s.failed == nil {
			s.failed = err
		}
	case answered:
		if !a.inFlight || h.number != a.number {
			return
		}
		flight := s.now - a.sent
		// Record the latency of one request in this batch. Assume that the request was queued at a
		// random time during the round trip of the previous message.
		s.waits = append(s.waits, flight+time.Duration(s.rng.Float64()*float64(a.before)))
		a.inFlight, a.before = false, flight
		if more := s.poisson(s.rate / float64(len(s.requesters)) * flight.Seconds()); more > 0 {
			s.request(h.member, more)
		} else {
			s.scheduleArrival(h.member)
		}
	case extended:
		s.apply(h.cmd)
		s.core.Stats.Windows.Add(1)
		_, later := s.core.WindowEnd(h.cmd)
		s.extending = false
		s.extend()
		if later {
			s.lookLater()
		}
	case relook:
		if h.at != s.relookAt || s.extending {
			return
		}
		s.relookAt = 0
		cmd, ok, watchful := s.core.Retreat()
		if ok {
			s.extending = true
			s.plan(entryTime, sequencerEvent{kind: extended, cmd: cmd})
		} else if watchful {
			s.lookLater()
		}
	}
}

func (s *Sequencer) lookLater() {
	s.relookAt = s.now + sequencer.WindowIdle
	s.plan(sequencer.WindowIdle, sequencerEvent{kind: relook})
}

// drive starts the work that the sequencer core has requested: reserving more revisions.
func (s *Sequencer) drive() {
	if s.wantsExtension && !s.extending {
		s.wantsExtension = false
		s.extend()
	}
}

func (s *Sequencer) extend() {
	cmd, ok := s.core.Extension()
	s.extending = ok
	if ok {
		s.plan(entryTime, sequencerEvent{kind: extended, cmd: cmd})
	}
}
