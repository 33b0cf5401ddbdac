package sequencer

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/alarmid"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

// scenarioWindow is the number of revisions that a new sequencer starts with reserved in most
// scenarios.
const scenarioWindow = 256

// scenario is a cluster of sequencers and clients without goroutines, timers or network. Each
// command in a testdata file advances it by one step.
type scenario struct {
	t       *testing.T
	log     [][]byte
	members []*scenarioMember
	out     []string
	// authChanges counts the commands that changed auth.
	authChanges uint64
	// votes means that each request carries the last vote of a quorum. epoch is the committed one.
	votes bool
	epoch uint64
}

type scenarioMember struct {
	s      *scenario
	id     uint64
	clock  time.Duration
	paused bool
	state  *clusterstate.State
	view   *clusterstate.View
	at     int
	seq    *Sequencer
	client *Client
	stats  Counters
	// wire holds frames to this member, in order of arrival.
	wire    []scenarioFrame
	callers []*scenarioCaller
	rounds  []Round
	// late is an ExtendWindow proposal whose outcome the sequencer does not know. The scenario
	// command "late" applies it.
	late  *kvdpb.ExtendWindow
	wants map[string]bool
	// broken holds the peers to which sends fail.
	broken map[uint64]bool
}

type scenarioFrame struct {
	from  uint64
	frame []byte
}

type scenarioCaller struct {
	name string
	w    *waiter
}

// noopTimer is a timer that never fires.
type noopTimer struct{}

func (noopTimer) Reset(time.Duration) bool { return false }
func (noopTimer) Stop() bool               { return false }

func newScenario(t *testing.T, members int, votes bool) *scenario {
	s := &scenario{t: t, votes: votes}
	for i := range members {
		m := &scenarioMember{s: s, id: uint64(i) + 1, wants: map[string]bool{}, broken: map[uint64]bool{}, clock: time.Duration(i+1) * time.Hour}
		m.restart()
		s.members = append(s.members, m)
	}
	s.append(1, testInit(t, members))
	return s
}

// restart discards the member's in-memory state and gives it a new incarnation.
func (m *scenarioMember) restart() {
	incarnation := uint64(10)
	if m.client != nil {
		incarnation = m.client.Incarnation + 1
	}
	m.state, m.at, m.callers, m.wire = clusterstate.NewState(), 0, nil, nil
	m.view = m.state.View(nil, 0)
	m.seq = &Sequencer{
		Me: Identity{m.id, m.id, incarnation}, Stats: &m.stats,
		Clock:       func() time.Duration { return m.clock },
		Reply:       m.reply,
		WakeConfirm: func() { m.wants["confirm"] = true },
		WakeWindow:  func() { m.wants["window"] = true },
	}
	m.client = &Client{
		Me: m.id, Incarnation: incarnation, Stats: &m.stats, Closed: make(chan struct{}),
		NewTimer: func(func()) timer { return noopTimer{} }, RetryAfter: 500 * time.Millisecond,
		clock: func() time.Time { return time.Unix(0, 0).Add(m.clock) },
		Post: func(to uint64, a Request) (Response, bool, error) {
			if to == m.id {
				out, now := m.seq.Take(to, a, m.voted())
				return out, now, nil
			}
			return Response{}, false, m.send(to, AppendRequest(nil, &a))
		},
		Sequencer: func() (uint64, uint64) {
			if m.view.Ownership.Released {
				return 0, m.view.Ownership.Epoch
			}
			return m.view.Ownership.Member, m.view.Ownership.Epoch
		},
	}
}

// voted returns the epoch in which a vote confirms a request that arrives now, or zero.
func (m *scenarioMember) voted() uint64 {
	if !m.s.votes || m.view.Ownership.Epoch != m.s.epoch {
		return 0
	}
	return m.s.epoch
}

func (m *scenarioMember) reply(to uint64, a Response) {
	if to == m.id {
		m.client.HandleResponse(&a)
		return
	}
	if err := m.send(to, AppendResponse(nil, &a)); err != nil {
		m.s.say("member %d could not answer member %d", m.id, to)
	}
}

func (m *scenarioMember) send(to uint64, frame []byte) error {
	if m.broken[to] {
		return errors.New("not connected")
	}
	peer := m.s.members[to-1]
	peer.wire = append(peer.wire, scenarioFrame{m.id, frame})
	return nil
}

// apply applies all log entries that the member has not applied yet.
func (m *scenarioMember) apply() {
	for ; m.at < len(m.s.log); m.at++ {
		c := &kvdpb.PlacementCommand{}
		require.NoError(m.s.t, proto.Unmarshal(m.s.log[m.at], c))
		m.state.Apply(c)
		m.view = m.state.View(m.view, uint64(m.at)+1)
		m.seq.Observe(m.view)
		m.client.Kick()
	}
}

func (s *scenario) say(format string, args ...any) {
	s.out = append(s.out, fmt.Sprintf(format, args...))
}

func (s *scenario) member(id uint64) *scenarioMember { return s.members[id-1] }

// append adds a member's command to the log, applies it on all members that are not paused, and
// returns the command's result.
func (s *scenario) append(by uint64, c any) *kvdpb.PlacementResult {
	cmd := clusterstate.Command(c)
	cmd.Epoch = s.member(by).view.Ownership.Epoch
	b, err := proto.Marshal(cmd)
	require.NoError(s.t, err)
	s.log = append(s.log, b)
	oracle := clusterstate.NewState()
	var res *kvdpb.PlacementResult
	for _, b := range s.log {
		c := &kvdpb.PlacementCommand{}
		require.NoError(s.t, proto.Unmarshal(b, c))
		res = oracle.Apply(c)
	}
	s.epoch = oracle.Own.Epoch
	for _, m := range s.members {
		if !m.paused {
			m.apply()
		}
	}
	return res
}

func readingString(s ownership.Reading) string {
	out := fmt.Sprintf("epoch=%d reading=%v map=%d compact=%d", s.SeqEpoch, s.Reading, s.MapVersion, s.CompactRevision)
	if s.AuthVersion != 0 {
		out += fmt.Sprintf(" auth=%d", s.AuthVersion)
	}
	return out
}

func (s *scenario) frameString(f scenarioFrame, to uint64) string {
	switch f.frame[0] {
	case FrameRequest:
		a, err := DecodeRequest(f.frame)
		require.NoError(s.t, err)
		out := fmt.Sprintf("%d->%d ask lane=%d number=%d count=%d", f.from, to, a.lane, a.Number%firstReading, a.Count)
		if a.auth != 0 {
			out += fmt.Sprintf(" auth=%d", a.auth)
		}
		return out
	case FrameResponse:
		a, err := DecodeResponse(f.frame)
		require.NoError(s.t, err)
		what := [...]string{"answered", "not serving", "not the sequencer", "refused"}[a.verdict]
		out := fmt.Sprintf("%d->%d %s lane=%d number=%d epoch=%d", f.from, to, what, a.lane, a.number%firstReading, a.stamp.SeqEpoch)
		if a.verdict == answered {
			out += fmt.Sprintf(" first=%d", a.first)
		}
		if a.hint != 0 {
			out += fmt.Sprintf(" hint=%d", a.hint)
		}
		return out
	}
	return "?"
}

// collect reports which callers have received their responses.
func (s *scenario) collect() {
	for _, m := range s.members {
		m.callers = slices.DeleteFunc(m.callers, func(c *scenarioCaller) bool {
			select {
			case o := <-c.w.done:
				if o.err != nil {
					s.say("%s: %v", c.name, o.err)
					return true
				}
				if c.w.n == 0 {
					s.say("%s: current %d, %s", c.name, o.grant.First, readingString(o.grant.Reading))
				} else {
					s.say("%s: %d to %d, %s", c.name, o.grant.First, o.grant.First+c.w.n-1, readingString(o.grant.Reading))
				}
				return true
			default:
				return false
			}
		})
	}
}

func (s *scenario) run(d *datadriven.TestData) string {
	s.out = nil
	var id uint64
	if d.HasArg("member") {
		d.ScanArgs(s.t, "member", &id)
	}
	var m *scenarioMember
	if id != 0 {
		m = s.member(id)
	}
	switch d.Cmd {
	case "claim":
		res := s.append(id, &kvdpb.Claim{PreviousEpoch: m.view.Ownership.Epoch, Member: id, Replica: id, Incarnation: m.client.Incarnation})
		if res.Rejection != kvdpb.PlacementResult_NONE {
			s.say("rejected: %s", res.Reason)
		} else if !m.paused {
			s.say("epoch %d, wait %v", m.view.Ownership.Epoch, m.view.Ownership.MustWait)
		}
	case "serve":
		remaining, ph := m.seq.WaitOut(m.view.Ownership.Epoch)
		if ph != Claimed || remaining > 0 {
			s.say("may not serve: phase %d, %v to wait", ph, remaining)
			break
		}
		epoch := m.view.Ownership.Epoch
		// Most scenarios do not test the reservation of revisions, so the sequencer starts with
		// some revisions already reserved.
		end := m.view.WindowEnd
		if !d.HasArg("closed") {
			end += scenarioWindow
		}
		res := s.append(id, &kvdpb.PlacementServing{Epoch: epoch, WindowEnd: end})
		if res.Rejection != kvdpb.PlacementResult_NONE {
			s.say("rejected: %s", res.Reason)
		}
	case "release":
		rel, ok := m.seq.Close()
		if !ok {
			s.say("not serving")
			break
		}
		s.say("next revision %d, %d answers", rel.NextRevision, len(rel.Answers))
		if !d.HasArg("lost") {
			if res := s.append(id, rel); res.Rejection != kvdpb.PlacementResult_NONE {
				s.say("rejected: %s", res.Reason)
			}
		}
	case "crash":
		m.restart()
		m.apply()
	case "pause":
		m.paused = true
	case "resume":
		m.paused = false
		if !d.HasArg("behind") {
			m.apply()
		}
	case "catch-up":
		m.apply()
	case "advance":
		var ms int
		d.ScanArgs(s.t, "ms", &ms)
		for _, o := range s.members {
			if m == nil || o == m {
				o.clock += time.Duration(ms) * time.Millisecond
			}
		}
	case "allocate", "current", "reading", "probe":
		var name string
		n, l := int64(0), MainLane
		d.ScanArgs(s.t, "name", &name)
		if d.Cmd == "allocate" {
			d.ScanArgs(s.t, "n", &n)
		}
		if d.Cmd == "probe" {
			l = ProbeLane
		}
		var auth uint64
		d.MaybeScanArgs(s.t, "auth", &auth)
		if d.HasArg("exempt") {
			auth = ownership.AuthExempt
		}
		// The command "current" always uses the ordered request queue (MainLane). The command
		// "reading" may use the pipelined path.
		enqueue := m.client.enqueue
		if d.Cmd == "reading" || l == ProbeLane {
			enqueue = m.client.admit
		}
		w, err := enqueue(l, n, auth, nil)
		if err != nil {
			s.say("%v", err)
			break
		}
		m.callers = append(m.callers, &scenarioCaller{name, w})
	case "try":
		var n int64
		d.ScanArgs(s.t, "n", &n)
		var auth uint64
		d.MaybeScanArgs(s.t, "auth", &auth)
		epoch := m.voted()
		d.MaybeScanArgs(s.t, "confirmed", &epoch)
		switch g, ok, err := m.seq.Try(epoch, n, auth); {
		case err != nil:
			s.say("%v", err)
		case ok:
			s.say("%d, %s", g.First, readingString(g.Reading))
		default:
			s.say("no")
		}
	case "auth":
		// Change users or roles through the log, as the owner would.
		s.authChanges++
		c := &kvdpb.AuthCommand{Id: s.authChanges, Checked: m.view.Auth.Version()}
		switch {
		case d.HasArg("on"):
			c.Change = &kvdpb.AuthCommand_Switch{Switch: &kvdpb.AuthSwitch{On: true, Secret: make([]byte, authstate.SecretBytes)}}
		case d.HasArg("user"):
			c.Change = &kvdpb.AuthCommand_AddUser{AddUser: &kvdpb.AuthPutUser{Name: "root", NoPassword: true}}
		case d.HasArg("grant"):
			c.Change = &kvdpb.AuthCommand_GrantRole{GrantRole: &kvdpb.AuthGrant{User: "root", Role: "root"}}
		case d.HasArg("role"):
			c.Change = &kvdpb.AuthCommand_AddRole{AddRole: &kvdpb.AuthName{Name: fmt.Sprint("role", s.authChanges)}}
		}
		if res := s.append(id, c); res.Rejection != kvdpb.PlacementResult_NONE {
			s.say("rejected: %s", res.Reason)
		} else {
			s.say("auth version %d", m.view.Auth.Version())
		}
	case "deliver", "drop", "duplicate":
		frames := m.wire
		if d.HasArg("one") {
			frames = m.wire[:1]
		}
		m.wire = slices.Clone(m.wire[len(frames):])
		for _, f := range frames {
			s.say("%s", s.frameString(f, id))
			if d.Cmd == "drop" {
				continue
			}
			if d.Cmd == "duplicate" {
				m.wire = append(m.wire, f)
			}
			if f.frame[0] == FrameRequest {
				a, _ := DecodeRequest(f.frame)
				m.seq.Handle(f.from, a, m.voted())
			} else {
				a, _ := DecodeResponse(f.frame)
				m.client.HandleResponse(&a)
			}
		}
	case "break", "mend":
		var peer uint64
		d.ScanArgs(s.t, "peer", &peer)
		m.broken[peer] = d.Cmd == "break"
		if m.broken[peer] {
			m.client.PeerDown(peer)
		}
	case "timer":
		for l := range lanes {
			m.client.resend(l)
		}
		m.client.advanceReadings()
	case "votes":
		s.votes = d.HasArg("on")
	case "confirm-begin":
		if r, ok := m.seq.ConfirmBegin(); ok {
			m.rounds = append(m.rounds, r)
		} else {
			s.say("nothing to confirm")
		}
		delete(m.wants, "confirm")
	case "confirm-end":
		if len(m.rounds) > 0 {
			m.seq.ConfirmEnd(m.rounds[0], !d.HasArg("failed"))
			m.rounds = m.rounds[1:]
		}
	case "extend", "retreat":
		var cmd *kvdpb.ExtendWindow
		var ok bool
		delete(m.wants, "window")
		if d.Cmd == "extend" {
			cmd, ok = m.seq.Extension()
		} else {
			cmd, ok = m.seq.Retreat()
		}
		if !ok {
			s.say("not needed")
			break
		}
		s.say("window to %d", cmd.End)
		switch {
		case d.HasArg("never"):
			m.seq.WindowEnd(cmd, true)
		case d.HasArg("unknown"):
			m.late = cmd
			m.seq.WindowEnd(cmd, false)
		default:
			if res := s.append(id, cmd); res.Rejection != kvdpb.PlacementResult_NONE {
				s.say("rejected: %s", res.Reason)
			}
			m.seq.WindowEnd(cmd, false)
		}
	case "late":
		if res := s.append(id, m.late); res.Rejection != kvdpb.PlacementResult_NONE {
			s.say("rejected: %s", res.Reason)
		}
	case "compact":
		var rev int64
		d.ScanArgs(s.t, "revision", &rev)
		if res := s.append(id, &kvdpb.CompactHistory{Revision: rev}); res.Rejection != kvdpb.PlacementResult_NONE {
			s.say("rejected: %s", res.Reason)
		}
	case "standby":
		var source, from, to, exact, open int64
		c := &kvdpb.StandbyCommand{Session: m.view.Standby().GetSession()}
		d.MaybeScanArgs(s.t, "session", &c.Session)
		switch {
		case d.HasArg("follow"):
			d.ScanArgs(s.t, "follow", &source)
			c.Step = &kvdpb.StandbyCommand_Follow{Follow: &kvdpb.StandbyFollow{Source: uint64(source), Name: "etcd"}}
		case d.HasArg("copy"):
			d.ScanArgs(s.t, "copy", &exact)
			c.Step = &kvdpb.StandbyCommand_Copy{Copy: &kvdpb.StandbyCopy{Exact: exact}}
		case d.HasArg("open"):
			d.ScanArgs(s.t, "open", &open)
			c.Step = &kvdpb.StandbyCommand_Open{Open: &kvdpb.StandbyOpen{Revision: open}}
		default:
			d.ScanArgs(s.t, "from", &from)
			d.ScanArgs(s.t, "to", &to)
			c.Step = &kvdpb.StandbyCommand_Advance{Advance: &kvdpb.StandbyAdvance{From: from, To: to}}
		}
		res := s.append(id, c)
		if res.Rejection != kvdpb.PlacementResult_NONE {
			s.say("rejected: %s", res.Reason)
		} else if b := res.Standby; b != nil {
			s.say("session %d, exact from %d on, auth version %x", b.Session, b.Exact, m.view.Auth.Version())
		} else {
			s.say("an ordinary cluster, auth version %x", m.view.Auth.Version())
		}
	case "cutover":
		alarm := &kvdpb.Alarm{Member: alarmid.Cutover, Type: kvdpb.Alarm_CORRUPT}
		if d.HasArg("aborted") {
			s.append(id, &kvdpb.ClearAlarm{Alarm: alarm, AnyCause: true})
		} else {
			s.append(id, &kvdpb.RaiseAlarm{Alarm: alarm})
		}
	case "level":
		var level uint32
		d.ScanArgs(s.t, "to", &level)
		s.append(id, &kvdpb.RaiseLevel{Level: level, Members: m.state.Everybody()})
	case "show":
		q := &m.seq.mu
		var wants []string
		for w, on := range m.wants {
			if on {
				wants = append(wants, w)
			}
		}
		slices.Sort(wants)
		s.say("%s epoch=%d next=%d limit=%d parked=%d wants=[%s]",
			[...]string{"idle", "claimed", "serving", "closed"}[q.phase], q.epoch, q.next, q.limit,
			len(q.parked), strings.Join(wants, " "))
	default:
		d.Fatalf(s.t, "unknown command %s", d.Cmd)
	}
	s.collect()
	return lines(s.out)
}

func TestSequencerAndClientMatchDataDrivenScenarios(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		var s *scenario
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			if d.Cmd == "cluster" {
				members := 3
				if d.HasArg("members") {
					d.ScanArgs(t, "members", &members)
				}
				s = newScenario(t, members, !d.HasArg("no-votes"))
				return "ok\n"
			}
			s.t = t
			return s.run(d)
		})
	})
}
