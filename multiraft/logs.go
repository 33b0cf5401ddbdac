package multiraft

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/kvd-io/kvd/multiraft/logstore"
)

// Logs gives direct access to a member's Raft logs, for the recovery from a permanent loss of
// quorum. The methods that change a log require that no Host is running.
type Logs struct {
	store *logstore.Store
}

// CheckLogs checks that the directories of the logs are present and match the configuration,
// without opening or changing them. It uses the same fields as OpenLogs. exist is false if no Host
// has opened the directory yet.
func CheckLogs(cfg Config) (exist bool, err error) {
	b, err := os.ReadFile(filepath.Join(cfg.Dir, identityFile))
	if errors.Is(err, fs.ErrNotExist) {
		return false, cfg.checkIdentityExists()
	}
	if err != nil {
		return false, fmt.Errorf("multiraft: reading the stamp: %w", err)
	}
	if have, err := parseIdentity(cfg.Dir, b, cfg.identity()); err != nil || !have.Complete {
		return false, err
	}
	return true, cfg.checkDirectories()
}

// OpenLogs opens the logs that a Host created with the same Dir, WALDir, MemberID and DeploymentID.
// Of cfg's other fields, it uses only Used, OnFatal and Logger. It returns nil if no Host has
// opened the directory yet.
func OpenLogs(cfg Config) (*Logs, error) {
	if exist, err := CheckLogs(cfg); err != nil || !exist {
		return nil, err
	}
	opts := cfg.logs()
	opts.Used, opts.Logger = true, cfg.Logger
	store, err := logstore.Open(opts)
	if err != nil {
		return nil, err
	}
	return &Logs{store: store}, nil
}

// Logs returns the logs of a running host, for reading until the host closes. The caller must not
// close them. A read may fail if a replica truncates its log meanwhile.
func (h *Host) Logs() *Logs { return &Logs{store: h.logs.Load()} }

// Replicas returns the ID of the replica that was started last in each group.
func (l *Logs) Replicas() (map[uint64]uint64, error) {
	all, err := l.store.ListNodeInfo()
	replicas := make(map[uint64]uint64, len(all))
	for _, r := range all {
		replicas[r.ShardID] = max(replicas[r.ShardID], r.ReplicaID)
	}
	return replicas, err
}

// Close closes the logs.
func (l *Logs) Close() error { return l.store.Close() }

// Log summarizes a replica's log.
type Log struct {
	// Last is the index of the last entry; zero if nothing was ever received.
	Last uint64
	// Whole is true if the log reaches back to the group's first entry.
	Whole bool
	// Member is true if the replica is in its group's membership at the end of the log.
	Member bool
	// Commit is the saved commit index, and Term the highest term that the replica has seen.
	Commit, Term uint64
	// LogHistory is a pointer, so that Log stays comparable.
	*LogHistory

	group *group
}

// LogHistory describes the terms and memberships in a Raft log.
type LogHistory struct {
	// Terms maps the first index of each term from Commit on to that term.
	Terms map[uint64]uint64
	// Voters, NonVoting and Removed list replica IDs at the end of the log, and CommittedVoters at
	// Commit.
	Voters, NonVoting, Removed, CommittedVoters []uint64
}

// Log reads a replica's log. It is empty for a replica that was never started here.
func (l *Logs) Log(shard, replica uint64) (*Log, error) {
	snapshot, err := l.store.GetSnapshot(shard, replica)
	if err != nil {
		return nil, err
	}
	state, err := l.store.ReadRaftState(shard, replica, snapshot.Index)
	if errors.Is(err, raftio.ErrNoSavedLog) {
		return &Log{LogHistory: &LogHistory{}, group: newGroup(raftpb.Membership{})}, nil
	}
	if err != nil {
		return nil, err
	}
	log := &Log{Last: snapshot.Index, Whole: snapshot.Index == 0 && state.EntryCount > 0, group: newGroup(snapshot.Membership)}
	if state.EntryCount > 0 {
		log.Last = max(log.Last, state.FirstIndex+state.EntryCount-1)
	}
	log.Commit, log.Term = state.State.Commit, state.State.Term
	log.LogHistory = &LogHistory{Terms: map[uint64]uint64{log.Commit: snapshot.Term}, CommittedVoters: slices.Sorted(maps.Keys(log.group.voters))}
	term := snapshot.Term
	err = l.scan(shard, replica, snapshot.Index, func(e *raftpb.Entry) error {
		if e.Term != term {
			term, log.Terms[max(e.Index, log.Commit)] = e.Term, e.Term
		}
		if e.Type != raftpb.ConfigChangeEntry {
			return nil
		}
		var cc raftpb.ConfigChange
		if err := cc.Unmarshal(e.Cmd); err != nil {
			return fmt.Errorf("decode the change of membership: %w", err)
		}
		log.group.apply(&cc, e.Index)
		if e.Index <= log.Commit {
			log.CommittedVoters = slices.Sorted(maps.Keys(log.group.voters))
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	log.Voters, log.NonVoting = slices.Sorted(maps.Keys(log.group.voters)), slices.Sorted(maps.Keys(log.group.nonVoting))
	log.Removed = slices.Sorted(maps.Keys(log.group.removed))
	_, votes := log.group.voters[replica]
	_, follows := log.group.nonVoting[replica]
	log.Member = votes || follows
	return log, nil
}

// ErrUnrecovered means that a replica has received a snapshot that its state machine has not
// installed yet. The snapshot is installed when a Host starts the replica.
var ErrUnrecovered = errors.New("multiraft: the replica has not installed the snapshot that it received")

// Commands calls fn, in order, with every command in a replica's log that follows the given applied
// index, whether the command is committed or not. fn may retain the bytes.
//
// The log may begin later than directly after the applied index, even though no command is lost.
// The reason is that only commands advance the state machine's applied index. The entries of
// elections and membership changes do not, but a snapshot removes them from the log too.
func (l *Logs) Commands(shard, replica, applied uint64, fn func(cmd []byte) error) error {
	return l.Entries(shard, replica, applied, func(e Entry) error { return fn(e.Cmd) })
}

// Entries is like Commands, but also passes each command's index.
func (l *Logs) Entries(shard, replica, applied uint64, fn func(Entry) error) error {
	snapshot, err := l.store.GetSnapshot(shard, replica)
	if err != nil {
		return err
	}
	if applied < snapshot.OnDiskIndex {
		return fmt.Errorf("%w: replica %d of shard %d contains entry %d, the copy entry %d",
			ErrUnrecovered, replica, shard, applied, snapshot.OnDiskIndex)
	}
	return l.commandsAfter(shard, replica, max(applied, snapshot.Index), fn)
}

// Retained calls fn with every command that follows the last snapshot in a replica's log. Unlike
// Commands, it includes the commands that the state machine has already applied.
func (l *Logs) Retained(shard, replica uint64, fn func(cmd []byte) error) error {
	snapshot, err := l.store.GetSnapshot(shard, replica)
	if err != nil {
		return err
	}
	return l.commandsAfter(shard, replica, snapshot.Index, func(e Entry) error { return fn(e.Cmd) })
}

func (l *Logs) commandsAfter(shard, replica, after uint64, fn func(Entry) error) error {
	return l.scan(shard, replica, after, func(e *raftpb.Entry) error {
		switch e.Type {
		case raftpb.EncodedEntry:
			if len(e.Cmd) == 0 || e.Cmd[0] != plainPayload {
				return errors.New("a command of unknown encoding")
			}
			return fn(Entry{Index: e.Index, Cmd: e.Cmd[1:]})
		case raftpb.ApplicationEntry:
			if len(e.Cmd) > 0 {
				return fn(Entry{Index: e.Index, Cmd: e.Cmd})
			}
		}
		return nil
	})
}

// plainPayload is the byte that Dragonboat puts before a command that is not compressed.
const plainPayload = 0

// scanBytes is the approximate number of log bytes that a scan holds in memory.
const scanBytes = 4 << 20

// scan calls fn with each log entry that follows the given index. It fails if the first of those
// entries has been truncated.
func (l *Logs) scan(shard, replica, after uint64, fn func(*raftpb.Entry) error) error {
	if _, err := l.store.ReadRaftState(shard, replica, after); errors.Is(err, raftio.ErrNoSavedLog) {
		return nil
	} else if err != nil {
		return err
	}
	for next := after + 1; ; {
		entries, err := l.store.Peek(shard, replica, next, scanBytes)
		if err != nil {
			return err
		}
		if len(entries) == 0 {
			return nil
		}
		for i := range entries {
			if err := fn(&entries[i]); err != nil {
				return fmt.Errorf("entry %d of replica %d of shard %d: %w", entries[i].Index, replica, shard, err)
			}
		}
		next = entries[len(entries)-1].Index + 1
	}
}

// ForgetLineage deletes what this member knows about the history of all members' logs. It is for a
// recovery after which no Raft group continues from its old log.
func (l *Logs) ForgetLineage() error { return l.store.ForgetLineage() }

// Reset makes a replica's log continue after a snapshot with the given index, term and membership.
// The index must be beyond the log's end, and the state machine must durably hold the state of that
// index. Repeating the call has no effect. Reset bypasses Raft, so every replica in the membership
// must be reset in the same way before it runs again.
func (l *Logs) Reset(shard, replica, index, term uint64, m Membership) error {
	if snapshot, err := l.store.GetSnapshot(shard, replica); err != nil || snapshot.Index == index && snapshot.Term == term {
		return err
	}
	g := newGroup(raftpb.Membership{ConfigChangeId: index})
	for id, member := range m.Voters {
		g.voters[id] = address(member)
	}
	for id, member := range m.NonVoting {
		g.nonVoting[id] = address(member)
	}
	return l.store.BeginBehind(replica, raftpb.Snapshot{
		ShardID: shard, Index: index, OnDiskIndex: index, Term: term, Type: raftpb.OnDiskStateMachine,
		Dummy: true, Membership: g.membership(),
	})
}

// LogEnd returns the term and index of the last entry in a replica's log, whether that entry is
// committed or not. applied is an index that the replica has applied. LogEnd may fail if the
// replica truncates its log meanwhile.
func (h *Host) LogEnd(shard, replica, applied uint64) (term, index uint64, _ error) {
	if err := h.enter(); err != nil {
		return 0, 0, err
	}
	defer h.leave()
	logs := Logs{store: h.logs.Load()}
	snapshot, err := logs.store.GetSnapshot(shard, replica)
	if err != nil {
		return 0, 0, err
	}
	term, index = snapshot.Term, snapshot.Index
	err = logs.scan(shard, replica, max(snapshot.Index, max(applied, 1)-1), func(e *raftpb.Entry) error {
		term, index = e.Term, e.Index
		return nil
	})
	return term, index, err
}

// Unapplied is [Logs.Commands] for a running host. The host cannot close until it returns.
func (h *Host) Unapplied(shard, replica, applied uint64, fn func(cmd []byte) error) error {
	if err := h.enter(); err != nil {
		return err
	}
	defer h.leave()
	return (&Logs{store: h.logs.Load()}).Commands(shard, replica, applied, fn)
}
