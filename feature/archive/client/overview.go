package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Period is a span of time, including both ends.
type Period struct {
	From time.Time `json:"from"`
	To   time.Time `json:"to"`
}

// Part describes the restorable time ranges of one backup: the host cluster's or one tenant's.
type Part struct {
	// Tenant is the tenant's name, or empty for the host cluster. Former is true if the tenant no
	// longer existed at the end of the backup.
	Tenant  string   `json:"tenant,omitempty"`
	Former  bool     `json:"former,omitempty"`
	URL     string   `json:"url"`
	Periods []Period `json:"restorable"`
	// Corrupt lists the files under URL that are known to be corrupt. The time ranges in Periods
	// can be restored without these files.
	Corrupt []string `json:"corrupt,omitempty"`
}

// Overview lists the time ranges that a backup can restore, for the host cluster and for each
// tenant.
type Overview struct {
	Parts []Part `json:"parts"`
	// Complete lists the time ranges for which the host cluster can be rebuilt together with all
	// tenants that existed at that time.
	Complete []Period `json:"complete"`
}

type tenantID struct {
	name string
	id   uint64
}

// census is the list of tenants that a cluster had, starting at a given time.
type census struct {
	at      time.Time
	tenants []tenantID
}

// Overview returns the restorable time ranges of the host cluster and its tenants. It reads the
// host cluster's log files, but no snapshots and none of the tenants' files. The ranges are derived
// from file names, sizes and corruption markers; only verification checks the content. If some
// files cannot be read, Overview returns both a result and an error.
func (b *Backup) Overview(ctx context.Context) (*Overview, error) {
	if err := b.unambiguous(); err != nil {
		return nil, err
	}
	tenants, err := b.Tenants(ctx, "")
	if err != nil {
		return nil, err
	}
	history, unread := b.censuses(ctx)
	marked, unlisted := b.markedFiles(ctx)
	host := b.part(marked)
	o := &Overview{Parts: []Part{host}, Complete: host.Periods}
	var last census
	if len(history) > 0 {
		last = history[len(history)-1]
	} else {
		o.Complete = []Period{} // no rebuild is possible without a recorded configuration
	}
	restorable := map[tenantID][]Period{}
	for _, t := range tenants {
		id, part := tenantID{t.Name, t.ClusterID}, t.part(t.marked)
		part.Tenant, part.Former = t.Name, !slices.Contains(last.tenants, id) && !(t.outlastsHost() && t.begin().After(b.End()))
		unlisted = errors.Join(unlisted, t.unambiguous())
		o.Parts = append(o.Parts, part)
		periods := slices.Clone(part.Periods)
		if n := len(periods); n > 0 && periods[n-1].To.Equal(t.End()) {
			periods[n-1].To = t.End().Add(idleGrace)
		}
		restorable[id] = periods
	}
	for _, id := range last.tenants {
		if _, listed := restorable[id]; !listed {
			o.Parts = append(o.Parts, Part{Tenant: id.name, Periods: []Period{}})
		}
	}
	for i, c := range history {
		span := Period{c.at, b.End()}
		if i+1 < len(history) {
			span.To = history[i+1].at.Add(-time.Millisecond)
		}
		if i == 0 {
			span.From = time.Time{} // the first record also applies to earlier times, as in archive.ReadConfig
		}
		for _, id := range c.tenants {
			o.Complete = without(o.Complete, without([]Period{span}, restorable[id]))
		}
	}
	return o, errors.Join(unread, unlisted)
}

// Only reduces the overview to the present and former tenants with the given name.
func (o *Overview) Only(name string) {
	o.Parts = slices.DeleteFunc(o.Parts, func(p Part) bool { return p.Tenant != name })
}

// without returns the parts of periods that are in none of the holes.
func without(periods, holes []Period) []Period {
	for _, hole := range holes {
		rest := []Period{}
		for _, p := range periods {
			if hole.To.Before(p.From) || hole.From.After(p.To) {
				rest = append(rest, p)
				continue
			}
			if p.From.Before(hole.From) {
				rest = append(rest, Period{p.From, hole.From.Add(-time.Millisecond)})
			}
			if p.To.After(hole.To) {
				rest = append(rest, Period{hole.To.Add(time.Millisecond), p.To})
			}
		}
		periods = rest
	}
	return periods
}

// censuses reads the backup's log files, and returns one entry for each change to the set of
// tenants, oldest first. It continues after unreadable files, and returns the first error too.
func (b *Backup) censuses(ctx context.Context) (all []census, failure error) {
	for _, c := range b.Timelines {
		covered := map[archive.Log]bool{}
		for _, l := range c.Covered() {
			covered[l] = true
		}
		for _, l := range c.Logs {
			if covered[l] || ctx.Err() != nil {
				continue
			}
			configs, err := b.readConfigs(ctx, c.Timeline, l)
			failure = cmp.Or(failure, err)
			for _, config := range configs {
				next := census{at: time.UnixMilli(config.AtMs)}
				for _, t := range config.Tenants {
					next.tenants = append(next.tenants, tenantID{t.Name, t.ClusterId})
				}
				all = append(all, next)
			}
		}
	}
	slices.SortStableFunc(all, func(a, b census) int { return a.at.Compare(b.at) })
	return slices.CompactFunc(all, func(a, b census) bool { return slices.Equal(a.tenants, b.tenants) }), cmp.Or(ctx.Err(), failure)
}

// readConfigs returns the configurations in a log file.
func (b *Backup) readConfigs(ctx context.Context, line archive.Timeline, l archive.Log) (all []*kvdpb.ArchiveConfig, _ error) {
	name := line.Prefix() + l.Name()
	content, err := b.Get(ctx, name)
	if l.Empty() && errors.Is(err, store.ErrMissing) {
		return nil, nil // the backup writer has replaced this heartbeat file with a newer one
	}
	if err != nil {
		return nil, err
	}
	defer content.Close()
	r, err := archive.NewReader(content, name, b.Keys)
	for err == nil {
		frame, failure := r.Next()
		if config := frame.GetBlock().GetConfig(); config != nil {
			all = append(all, config)
		}
		err = failure
	}
	if errors.Is(err, io.EOF) {
		return all, nil
	}
	return all, err
}

// markedFile identifies a backup file that a member has marked as corrupt. Its path is relative to
// the backup target.
type markedFile struct {
	path string
	size int64
}

// markers is the set of backup files that are marked as corrupt.
type markers map[markedFile]bool

// add parses f as a corruption marker, and adds the backup file that the marker names. It ignores
// files that are not markers.
func (all markers) add(f store.File) error {
	if timeline, name, found := strings.Cut(f.Name, "/"+archive.DamageDir); found {
		if m, ok := archive.ParseDamageMarker(archive.DamageDir + name); ok {
			all[markedFile{timeline + "/" + m.File, m.Size}] = true
		}
	}
	return nil
}

// markedFiles returns the files in the cluster's own backup that are marked as corrupt.
// Backup.Tenants collects the marked files of the tenants.
func (b *Backup) markedFiles(ctx context.Context) (markers, error) {
	marked := markers{}
	for _, c := range b.Timelines {
		if err := b.List(ctx, c.Timeline.Prefix()+archive.DamageDir, marked.add); err != nil {
			return marked, fmt.Errorf("list the files that are known to be corrupt: %w", err)
		}
	}
	return marked, nil
}

// part returns the time ranges that can be restored from b without the files that are known to be
// corrupt, and lists those files.
func (b *Backup) part(marked markers) Part {
	part := Part{URL: b.Where.String(), Periods: []Period{}}
	for _, c := range slices.Backward(b.Timelines) {
		corrupt := map[string]bool{}
		check := func(name string, size int64) {
			if archive.Truncated(name, size) || marked[markedFile{b.dir + c.Timeline.Prefix() + name, size}] {
				corrupt[name], part.Corrupt = true, append(part.Corrupt, c.Timeline.Prefix()+name)
			}
		}
		for _, base := range c.Bases {
			check(base.Name(), base.Size)
		}
		for _, l := range c.Logs {
			check(l.Name(), l.Size)
		}
		part.Periods = append(part.Periods, periodsAvoiding(c, corrupt)...)
	}
	return part
}

func periodsAvoiding(c *archive.Catalog, corrupt map[string]bool) (periods []Period) {
	usable := c.Without(func(name string) bool { return corrupt[name] })
	for _, w := range usable.Windows() {
		periods = append(periods, Period{w.From.Time, w.To.Time})
	}
	// Some log files have no revisions, and hold only other changes, such as those to users. Losing
	// such a file leaves no gap in the revisions, so the periods computed so far still include its
	// time. For each such corrupt file, exclude the time from the previous log file to the next
	// base snapshot. Skip the file if a merged log file has the same content.
	for _, l := range c.Logs {
		if !corrupt[l.Name()] || !l.Empty() || l.Run == archive.MergedRun ||
			slices.Contains(usable.With([]archive.Log{l}, nil).Covered(), l) {
			continue
		}
		before := archive.Catalog{Logs: slices.DeleteFunc(slices.Clone(c.Logs), func(other archive.Log) bool { return !other.Time.Before(l.Time) })}
		hole := Period{before.Latest().Add(time.Millisecond), c.Latest()}
		if i := slices.IndexFunc(usable.Bases, func(b archive.Base) bool { return b.Time.After(l.Time) }); i >= 0 {
			hole.To = usable.Bases[i].Time.Add(-time.Millisecond)
		}
		periods = without(periods, []Period{hole})
	}
	return periods
}
