package archiver

import (
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Base snapshots do not contain the cluster's configuration (settings, rate limits and tenants).
// The configuration is therefore written to the backup's log files again, even if it is unchanged:
//   - in the next file that has changes, once the last copy is older than configBusy, so that a
//     reader of the backup soon finds a copy
//   - once the last copy is older than configIdle, even if there are no changes
//   - around each base snapshot, so that every restorable period starts with a copy
const (
	configBusy = time.Hour
	configIdle = 12 * time.Hour
	// maxConfigEntries limits how many recent cluster configurations a configJournal holds.
	maxConfigEntries = 64
)

// configJournal holds the cluster's recent configurations and the times at which they were
// observed. Every member keeps a journal while backup is enabled, so that a change during a storage
// outage is later stored with its original time.
type configJournal struct {
	mu      sync.Mutex
	entries []configEntry
	number  int64
	// paused is set while backup is disabled. Configuration changes are not recorded during that
	// time.
	paused bool
}

type configEntry struct {
	number int64
	at     time.Time
	config *kvdpb.ArchiveConfig
	// first is set if the journal has no record of the preceding configuration.
	first bool
}

// observe adds the current configuration to the journal, and returns that configuration. If several
// changes happen within one second, the new entry replaces the previous one. The exception is a
// previous entry with a tenant that neither neighboring entry has. That entry is kept, so that the
// backup records even a short-lived tenant.
func (j *configJournal) observe(current func() *kvdpb.ArchiveConfig) *kvdpb.ArchiveConfig {
	j.mu.Lock()
	defer j.mu.Unlock()
	config, now, n := current(), nameTime(time.Now()), len(j.entries)
	if n > 0 && j.entries[n-1].config == config {
		return config
	}
	if n > 1 && now.Sub(j.entries[n-2].at).Abs() < time.Second && !hasOtherTenant(j.entries[n-1].config, j.entries[n-2].config, config) {
		j.entries = j.entries[:n-1]
	}
	j.number++
	if j.entries = append(j.entries, configEntry{number: j.number, at: now, config: config}); len(j.entries) > maxConfigEntries {
		j.entries = slices.Delete(j.entries, 0, 1)
	}
	j.entries[0].first = true
	return config
}

// hasOtherTenant reports whether config has a tenant that neither before nor after has.
func hasOtherTenant(config, before, after *kvdpb.ArchiveConfig) bool {
	type key struct {
		name string
		id   uint64
	}
	known := map[key]bool{}
	for _, t := range slices.Concat(before.GetTenants(), after.GetTenants()) {
		known[key{t.Name, t.ClusterId}] = true
	}
	return slices.ContainsFunc(config.GetTenants(), func(t *kvdpb.ArchiveTenant) bool { return !known[key{t.Name, t.ClusterId}] })
}

// observeConfig adds the cluster's current configuration to the journal if backup is enabled.
func (a *Archiver) observeConfig() {
	j := &a.configs
	j.mu.Lock()
	active := a.destination().target != ""
	if active && j.paused {
		// Drop the old entries when the backup resumes, not when it stops. The last file of a
		// stopped backup still needs them.
		j.entries = nil
	}
	j.paused = !active
	j.mu.Unlock()
	if active {
		j.observe(a.cfg.Configuration)
	}
}

// after returns the journal entries that are not in the backup yet. The parameter told is the
// number of the last stored entry, or 0 if none has been stored. In that case, the result begins
// with the entry that was in effect at the given start time, or else with the oldest entry.
func (j *configJournal) after(told int64, start time.Time) (entries []configEntry) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, e := range j.entries {
		if told == 0 && !e.at.After(start) {
			entries = entries[:0]
		}
		if e.number > told {
			entries = append(entries, e)
		}
	}
	return entries
}

// configsDue returns the cluster configurations to include in a log file that ends at the given
// time. The parameter changes is true if the file contains revisions.
//
// A configuration may be stored in a file that ends before the configuration took effect, but never
// in a later file. The reason is that a reader of the backup searches only the files up to the time
// at which the configuration took effect.
func (w *writer) configsDue(end time.Time, changes bool) []configEntry {
	newest := w.a.cfg.Newest()
	behind := newest.Revision > w.upto && newest.Time.Sub(end) > fileAfter
	if entries := w.a.configs.after(w.config.number, w.resumedAt); len(entries) > 0 {
		return slices.DeleteFunc(entries, func(e configEntry) bool { return behind && !e.first && e.at.After(end) })
	}
	age := time.Since(w.configured)
	if behind || w.config.config == nil || w.configBase == w.a.newestBase() && age < configIdle && (age < configBusy || !changes) {
		return nil
	}
	repeated := w.config
	if end.After(repeated.at) {
		repeated.at, repeated.first = end, false
	}
	return []configEntry{repeated}
}

// addConfig writes the configurations that configsDue selects to log file f.
func (w *writer) addConfig(f *file) error {
	w.a.configs.observe(w.a.cfg.Configuration)
	for _, e := range w.configsDue(f.log.Time, !f.log.Empty()) {
		f.config, f.state, f.configBase = e, f.log.Empty(), w.a.newestBase()
		dated := proto.CloneOf(e.config)
		dated.AtMs, dated.First = e.at.UnixMilli(), e.first
		if err := f.w.Config(dated); err != nil {
			return err
		}
	}
	return nil
}
