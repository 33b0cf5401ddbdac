package plan

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

var firstSeed = flag.Uint64("first-seed", 1, "the first of the simulation's 1,000 seeds")

type program int

const (
	runsNothing program = iota
	runsEtcd
	runsConversion
	runsKvd
)

// machine is one member. A crash keeps only etcdState, unfit, fence, plan and built.
type machine struct {
	etcdState
	id          uint64
	fence       uint64
	plan, built *Plan
	// unfit is set while the log cannot be replayed. A restart of etcd resets it.
	unfit string

	runs  program
	leads bool
	// query holds the members that the current round has yet to ask. decision is not carried out
	// yet.
	query    []Member
	round    Round
	decision *Decision
	// callers holds the members that have asked since the current round began.
	callers  map[uint64]bool
	digests  map[uint64]Digest
	spaceFor int64
}

// world is an etcd cluster whose operator starts, kills and undoes members at random.
type world struct {
	rand     *rand.Rand
	machines []*machine
	cut      map[[2]uint64]bool
	used     map[uint64]bool
	lastID   uint64
	// acknowledged is the log up to the last acknowledged write, and ackTerm is that write's term.
	acknowledged []entry
	ackTerm      uint64
	reconfigured bool
	// damaged is set once a directory is corrupt or from before a restore.
	damaged bool
	// failure is a violation that an action has found. outliers holds those of the latest decision
	// to replay or to disagree.
	failure  error
	outliers []Member
	// files holds the log that was replayed for each plan.
	files   map[*Plan][]entry
	actions map[Action]int
}

func newWorld(seed uint64, spares int, actions map[Action]int) *world {
	w := &world{
		rand: rand.New(rand.NewPCG(seed, 0)), cut: map[[2]uint64]bool{}, used: map[uint64]bool{}, files: map[*Plan][]entry{}, actions: actions,
	}
	config := []uint64{1, 2, 3, 4, 5}[:[]int{1, 2, 3, 3, 3, 5}[w.rand.IntN(6)]]
	w.acknowledged = []entry{{id: w.nextID(), config: config}}
	for id := range uint64(len(config) + spares) {
		m := &machine{id: id + 1, runs: runsEtcd}
		if w.used[m.id] = slices.Contains(config, m.id); w.used[m.id] {
			m.log, m.commit = w.acknowledged, 1
		}
		w.machines = append(w.machines, m)
	}
	return w
}

func (w *world) nextID() uint64 {
	w.lastID++
	return w.lastID
}

func (w *world) machine(id uint64) *machine { return w.machines[id-1] }

func (w *world) pick() *machine { return w.machines[w.rand.IntN(len(w.machines))] }

func (w *world) connected(from, to *machine) bool { return !w.cut[[2]uint64{from.id, to.id}] }

func members(ids []uint64) (list []Member) {
	for _, id := range ids {
		list = append(list, Member{ID: id})
	}
	return list
}

func (m *machine) report() *Report {
	return &Report{
		Member: m.id, Term: m.term, LastTerm: m.last().term, LastIndex: uint64(len(m.log)),
		Members: members(m.last().config), Voters: members(m.voters()), Unfit: m.unfit, Fence: m.fence, Plan: m.plan,
		Removed: m.removed(), Data: m.data(), Digests: maps.Clone(m.digests), Bytes: m.bytes(), SpaceFor: m.spaceFor,
	}
}

func (m *machine) kill() { m.runs, m.leads, m.decision = runsNothing, false, nil }

// startKvd replaces the machine's program with kvd --adopt-etcd.
func (m *machine) startKvd() {
	m.kill()
	switch {
	case m.built != nil:
		m.runs = runsKvd
	case len(m.log) > 0 && slices.Contains(m.last().config, m.id): // package etcddir rejects the others
		m.runs, m.callers, m.digests, m.spaceFor = runsConversion, map[uint64]bool{}, map[uint64]Digest{}, 0
		m.beginRound(members(m.voters()))
	}
}

func (m *machine) beginRound(ask []Member) {
	m.query, m.round = slices.Clone(ask), Round{Reports: map[uint64]*Report{}, Converted: map[uint64]bool{}}
	for _, id := range slices.Sorted(maps.Keys(m.callers)) {
		if !includes(ask, id) && !slices.Contains(m.removed(), id) {
			m.query = append(m.query, Member{ID: id})
		}
	}
	clear(m.callers)
}

// backToEtcd undoes the fence if that needs no --force, and starts etcd.
func (m *machine) backToEtcd() {
	if m.plan == nil && m.built == nil {
		m.kill()
		m.fence, m.unfit, m.runs = 0, "", runsEtcd
	}
}

// convert takes one small step of a conversion: a request, the decision or its action.
func (w *world) convert(m *machine) {
	switch {
	case m.decision != nil:
		d := m.decision
		m.decision = nil
		w.act(m, d)
		m.beginRound(d.Query)
	case len(m.query) > 0:
		i := w.rand.IntN(len(m.query))
		o := w.machine(m.query[i].ID)
		m.query = slices.Delete(m.query, i, i+1)
		if o != m && w.connected(m, o) && o.runs == runsConversion {
			m.round.Reports[o.id], o.callers[m.id] = o.report(), true
		}
		m.round.Converted[o.id] = w.connected(m, o) && o.runs == runsKvd
	default:
		m.decision = new(Decide(m.report(), m.round))
	}
}

func (w *world) act(m *machine, d *Decision) {
	w.actions[d.Action]++
	switch d.Action {
	case Wait:
	case Compare:
		for id, window := range d.Windows {
			m.digests[id] = m.digest(window)
		}
	case CheckSpace:
		m.spaceFor = d.Source.Bytes
	case Fence:
		m.fence = w.nextID()
	case Replay:
		d.Plan.SHA256 = fmt.Append(nil, m.last().id)
		m.plan, w.files[d.Plan] = d.Plan, m.log
		if m.unfit != "" {
			w.files[d.Plan] = nil
		}
		if m.rotten != 0 && len(d.Plan.Fences) > 1 {
			w.failure = fmt.Errorf("member %d spreads its corrupt row", m.id)
		}
		w.outliers = d.Outliers
	case Fetch:
		if source := w.machine(d.Plan.Source); w.connected(m, source) && source.runs == runsConversion && source.plan == d.Plan {
			m.plan = d.Plan
		}
	case Discard:
		m.plan = nil
	case Build:
		m.built, m.plan, m.runs = m.plan, nil, runsKvd
	case Disagree:
		if !w.damaged {
			w.failure = fmt.Errorf("member %d finds differences between intact members: %q", m.id, d.Differences)
		}
		w.outliers = d.Outliers
		m.kill()
	case Refuse, Leave:
		m.kill()
	}
}

// work lets a machine's program take a step.
func (w *world) work(m *machine, reconfigure bool) {
	switch n := w.rand.IntN(10); {
	case m.runs == runsConversion:
		w.convert(m)
	case m.runs != runsEtcd:
	case !m.leads:
		if n == 0 {
			w.campaign(m)
		}
	case n < 3:
		w.propose(m, m.last().config)
	case n < 4 && reconfigure:
		w.reconfigure(m)
	default:
		w.replicate(m, 0.7)
	}
}

// disturb injects one fault, or lets the operator act.
func (w *world) disturb() {
	switch m, n := w.pick(), w.rand.IntN(14); {
	case n < 1:
		m.kill()
	case n < 3:
		w.cut[[2]uint64{m.id, w.pick().id}] = true
	case n < 5:
		clear(w.cut)
	case n < 7:
		m.backToEtcd()
	case n < 8:
		for _, m := range w.machines {
			m.backToEtcd()
		}
	case n < 10:
		m.startKvd()
	case n < 11:
		if m.runs == runsEtcd {
			m.unfit = "damaged"
			m.startKvd()
		}
	case n < 12:
		w.corrupt(m)
	default:
		w.startKvdEverywhere()
	}
}

func (w *world) startKvdEverywhere() {
	for _, m := range w.machines {
		if m.runs != runsConversion {
			m.startKvd()
		}
	}
}

// check returns the plan that members have built, if any, or the invariant that is violated.
func (w *world) check() (built *Plan, err error) {
	for _, m := range w.machines {
		if m.built == nil {
			continue
		}
		file := w.files[m.built]
		switch {
		case built != nil && built != m.built:
			return nil, fmt.Errorf("member %d has built another plan than an earlier member", m.id)
		case len(file) < len(w.acknowledged) || !slices.EqualFunc(file[:len(w.acknowledged)], w.acknowledged, sameEntry):
			return nil, fmt.Errorf("member %d lacks acknowledged writes: it has %v of %v", m.id, file, w.acknowledged)
		case m.built.Term < w.ackTerm:
			return nil, fmt.Errorf("the term has fallen from %d to %d", w.ackTerm, m.built.Term)
		}
		built = m.built
	}
	return built, w.failure
}

// complete starts kvd on every machine, and reports whether all members convert.
func (w *world) complete() (bool, error) {
	clear(w.cut)
	w.startKvdEverywhere()
	return w.finish()
}

// finish reports whether the members that run kvd --adopt-etcd convert.
func (w *world) finish() (bool, error) {
	for range 5000 {
		w.work(w.pick(), false)
		built, err := w.check()
		if err != nil || built != nil && len(without(built.Members, func(id uint64) bool { return w.machine(id).runs == runsKvd })) == 0 {
			return err == nil, err
		}
	}
	return false, nil
}

// settleEtcd returns all members to etcd, with --force if necessary, and lets them catch up.
// The operator replaces corrupt data.
func (w *world) settleEtcd() {
	for _, m := range w.machines {
		if n := len(w.acknowledged); len(m.log) >= n && sameEntry(m.log[n-1], w.acknowledged[n-1]) {
			m.commit = n // a leader that has removed itself announces the commit before it exits
		}
		m.plan, m.rotten = nil, 0
		m.backToEtcd()
	}
	for range 100 {
		m := w.pick()
		w.campaign(m)
		for i := 0; i < 3 && m.leads; i++ {
			w.replicate(m, 1)
		}
	}
}

// needsUnfitLog reports whether a log that cannot be replayed is newer than all that can.
func (w *world) needsUnfitLog() bool {
	return slices.ContainsFunc(w.machines, func(m *machine) bool {
		return m.unfit != "" && len(m.log) > 0 && !slices.ContainsFunc(w.machines, func(o *machine) bool {
			return o.unfit == "" && len(o.log) > 0 && o.atLeast(&m.etcdState)
		})
	})
}

func simulate(seed uint64, actions map[Action]int) error {
	w := newWorld(seed, 1, actions)
	reconfigure, calm := w.rand.IntN(2) == 0, 5+w.rand.IntN(60)
	for step := range 1500 {
		w.work(w.pick(), reconfigure)
		if step > 100 && w.rand.IntN(calm) == 0 {
			w.disturb()
		}
		if _, err := w.check(); err != nil {
			return err
		}
	}
	done, err := w.complete()
	if built, _ := w.check(); !done && err == nil && (w.reconfigured || w.damaged || w.needsUnfitLog()) && built == nil {
		// Only etcd can complete a membership change, or repair its data.
		w.settleEtcd()
		done, err = w.complete()
	}
	if !done && err == nil {
		return errors.New("the conversion does not complete")
	}
	return err
}

func TestConversionKeepsAcknowledgedWritesAndCompletes(t *testing.T) {
	actions := map[Action]int{}
	for seed := *firstSeed; seed < *firstSeed+1000; seed++ {
		require.NoError(t, simulate(seed, actions), "repeat with -first-seed %d", seed)
	}
	t.Log(actions)
	for action := Wait; action <= Leave; action++ {
		require.NotZero(t, actions[action], "no seed reaches action %d", action)
	}
}

func TestNoMemberFencesIfTheNewestLogIsUnfit(t *testing.T) {
	voters := members([]uint64{1, 2})
	other, unfit := &Report{Member: 1, LastIndex: 4, Voters: voters}, &Report{Member: 2, LastIndex: 5, Voters: voters, Unfit: "damaged"}
	other.Digests, unfit.Digests = map[uint64]Digest{2: {}}, map[uint64]Digest{1: {}}
	actions := func() []Action {
		round := Round{Reports: map[uint64]*Report{1: other, 2: unfit}}
		return []Action{Decide(other, round).Action, Decide(unfit, round).Action}
	}
	require.Equal(t, Wait, Decide(unfit, Round{}).Action)
	require.Equal(t, []Action{Wait, Refuse}, actions())
	other.LastIndex = 5
	require.Equal(t, []Action{Fence, Fence}, actions())
	other.Fence, unfit.Fence = 1, 2
	require.Equal(t, []Action{Replay, Wait}, actions())
}
