package shard

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// init registers the test script commands for cross-shard transactions. Each command sends one
// transaction step. The argument "key" may be a list.
func init() {
	part := func(f func(s *story, m *kvdpb.PartRequest)) func(*story) string {
		return func(s *story) string {
			m := &kvdpb.PartRequest{Txn: []byte(s.arg("txn")), Epoch: 1}
			s.scan("epoch", &m.Epoch)
			f(s, m)
			return s.send(&Request{Part: m})
		}
	}
	for name, f := range map[string]func(*story, *kvdpb.PartRequest){
		"latch": func(s *story, m *kvdpb.PartRequest) {
			l := &kvdpb.PartLatch{}
			for _, k := range s.keys("key") {
				l.Spans = append(l.Spans, keySpan(k, !s.d.HasArg("read")))
				l.Reads = append(l.Reads, keyspace.User(k))
			}
			m.Step = &kvdpb.PartRequest_Latch{Latch: l}
		},
		"decide": func(s *story, m *kvdpb.PartRequest) {
			d := &kvdpb.PartDecide{Lazy: s.d.HasArg("lazy")}
			s.scan("rev", &d.Revision)
			m.Step = &kvdpb.PartRequest_Decide{Decide: d}
		},
		"inquire": func(s *story, m *kvdpb.PartRequest) {
			m.Step = &kvdpb.PartRequest_Inquire{Inquire: &kvdpb.PartInquire{Record: s.record()}}
		},
		"confirm-txn": func(s *story, m *kvdpb.PartRequest) {
			g, _ := s.seq.current()
			m.Step = &kvdpb.PartRequest_Confirm{Confirm: &kvdpb.PartConfirm{Revision: g.First, SeqEpoch: g.Reading.SeqEpoch, Reading: int64(g.Reading.Reading)}}
		},
		"release-txn": func(_ *story, m *kvdpb.PartRequest) {
			m.Step = &kvdpb.PartRequest_Release{Release: &kvdpb.PartRelease{}}
		},
		"forget": func(_ *story, m *kvdpb.PartRequest) {
			m.Step = &kvdpb.PartRequest_Forget{Forget: &kvdpb.PartForget{}}
		},
	} {
		storyCommands[name] = part(f)
	}
	storyCommands["txns"] = (*story).txns
	// "lose-member" simulates the loss of a member that coordinates transactions.
	storyCommands["lose-member"] = func(s *story) string {
		s.member().lose()
		return ""
	}
	// "refused" is like "result", but prints "refused" for an error. It is for steps that can fail
	// in two ways, depending on timing.
	storyCommands["refused"] = func(s *story) string {
		result := storyCommands["result"](s)
		if strings.HasPrefix(result, "error: ") || result == "not owner\n" {
			return "refused\n"
		}
		return result
	}
	storyCommands["restart"] = func(s *story) string {
		n := s.node()
		n.stop()
		n.cfg.Incarnation += 1000
		n.open()
		return ""
	}
}

// storyMember is another member that coordinates transactions.
type storyMember struct {
	session context.Context
	lose    context.CancelFunc
}

func (s *story) member() *storyMember {
	name := s.arg("member")
	if s.members == nil {
		s.members = map[string]*storyMember{}
	}
	if s.members[name] == nil {
		m := &storyMember{}
		m.session, m.lose = context.WithCancel(s.t.Context())
		s.members[name] = m
	}
	return s.members[name]
}

func keySpan(key []byte, write bool) *kvdpb.KeySpan {
	s := keyspace.Key(keyspace.User(key))
	return &kvdpb.KeySpan{Start: s.Start, End: s.End, Write: write}
}

func (s *story) keys(name string) (keys [][]byte) {
	for _, a := range s.d.CmdArgs {
		if a.Key == name {
			for _, v := range a.Vals {
				keys = append(keys, []byte(v))
			}
		}
	}
	return keys
}

func (s *story) record() *kvdpb.TxnRecord {
	anchor := []byte("z")
	if k := s.optional("anchor"); k != nil {
		anchor = k
	}
	return &kvdpb.TxnRecord{Anchor: keyspace.User(anchor), Participants: []*kvdpb.KeySpan{keySpan([]byte("a"), false)}}
}

// txns prints the prepared transactions and the transaction records in a replica's store.
func (s *story) txns() string {
	var x shardstate.TxnTable
	if err := x.Load(s.node().replica.Store()); err != nil {
		return err.Error()
	}
	var lines []string
	for id := range x.Prepared {
		lines = append(lines, "prepared "+txnName([]byte(id)))
	}
	for _, r := range x.Records {
		lines = append(lines, fmt.Sprintf("record %s revision %d", txnName(r.Txn), r.Revision))
	}
	if len(lines) == 0 {
		return "none\n"
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n") + "\n"
}

func describePart(m *kvdpb.PartReply) string {
	out := fmt.Sprintf("ok epoch=%d", m.Epoch)
	if m.Outcome != kvdpb.PartReply_PENDING || m.Revision != 0 {
		out += fmt.Sprintf(" %s revision=%d", m.Outcome, m.Revision)
	}
	if m.Busy {
		out += " busy"
	}
	for _, txn := range m.Txns {
		out += " " + txn.Status.String()
	}
	if m.GetHorizon() != 0 {
		out += fmt.Sprintf(" horizon=%d", m.GetHorizon())
	}
	for _, v := range m.Values {
		key, _ := keyspace.UserKey(v.Key)
		out += fmt.Sprintf(" %s=%s@%d", key, v.Value, v.Mod)
	}
	return out + "\n"
}

// describeTransactions formats a command's transaction steps, and applies the state changes that
// later checks depend on.
func describeTransactions(s *shardstate.State, c *kvdpb.ShardTransactions, accepted bool) string {
	var what []string
	for _, p := range c.Prepares {
		if p.Staged != nil {
			what = append(what, describeStaged(p.Staged))
			if p.Staged.DeliverWithDecision {
				what = append(what, "deliver with decision")
			}
			continue
		}
		what = append(what, fmt.Sprintf("prepare %s", p.Txn))
	}
	for _, d := range c.Decisions {
		what = append(what, fmt.Sprintf("decide %s %d", txnName(d.Txn), d.Revision))
	}
	for _, a := range c.Aborts {
		what = append(what, fmt.Sprintf("abort %s", txnName(a.Txn)))
	}
	for _, f := range c.Forgets {
		what = append(what, fmt.Sprintf("forget %s", txnName(f)))
	}
	if accepted {
		if s.Txns.Prepared == nil {
			s.Txns.Prepared = map[string]*kvdpb.Prepared{}
		}
		for _, p := range c.Prepares {
			s.Txns.Prepared[string(p.Txn)] = p
		}
		for _, d := range c.Decisions {
			if s.Txns.Prepared[string(d.Txn)] != nil && d.Revision > 0 {
				s.LastRevision = d.Revision
			}
			delete(s.Txns.Prepared, string(d.Txn))
		}
		s.Ownership.ApplyWrite()
	}
	return fmt.Sprintf("epoch=%d seq=%d: %s", c.Epoch, c.Seq, strings.Join(what, ", "))
}
