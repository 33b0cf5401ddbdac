package main

import (
	"context"
	"fmt"
	"os"
	"slices"
)

// cells returns the benchmark cases (cells) for every combination of request type, client count and
// connection count that the options select.
func (o *options) cells(members int) (cells []cell) {
	for _, op := range requestCells {
		if !slices.Contains(o.ops, op) {
			continue
		}
		for _, clients := range o.clients {
			for _, conns := range o.connsFor(clients) {
				cells = append(cells, cell{op: op, clients: clients, conns: conns, members: members, floor: o.floor})
			}
		}
	}
	return cells
}

// measureMembers runs the selected request benchmarks on clusters with the given number of members.
func measureMembers(ctx context.Context, o *options, r *report, members int) error {
	cells := o.cells(members)
	if len(cells) == 0 {
		return nil
	}
	if o.load.versions > 1 {
		past := *o
		past.load.values = objects(o.load.valueBytes)
		o = &past
	}
	return measureCells(ctx, o, r, members, cells)
}

// measureMemory measures the memory of fresh members under puts from 1,000 clients.
func measureMemory(ctx context.Context, o *options, r *report, members int) error {
	stores := *o
	stores.systems = o.stores()
	return measureCells(ctx, &stores, r, members, memoryCells(members))
}

func memoryCells(members int) []cell {
	return []cell{{op: "put", clients: 1000, conns: 100, members: members, memory: true}}
}

// measureCells starts the systems under test, and runs the benchmark cases (cells) one after the
// other on the same members.
func measureCells(ctx context.Context, o *options, r *report, members int, cells []cell) error {
	systems, err := startAll(ctx, o, members)
	if err != nil {
		return err
	}
	defer closeAll(systems)
	return runCells(ctx, o, r, systems, cells)
}

// runCells runs the benchmark cases (cells) on systems that are already running, and adds the
// results to r.
func runCells(ctx context.Context, o *options, r *report, systems []*system, cells []cell) error {
	for _, c := range cells {
		progress := newProgress()
		rounds, err := measure(ctx, o, systems, c, progress.show)
		progress.clear()
		if err != nil {
			return err
		}
		r.add(summarize(systems, c, rounds))
		if o.profileDir != "" {
			if err := profileCell(ctx, o, systems, c); err != nil {
				return err
			}
		}
	}
	return nil
}

// progress shows a status line that each update overwrites. It prints nothing unless stderr is a
// terminal.
type progress struct{ terminal bool }

func newProgress() *progress {
	st, err := os.Stderr.Stat()
	return &progress{terminal: err == nil && st.Mode()&os.ModeCharDevice != 0}
}

func (p *progress) show(text string) {
	if p.terminal {
		fmt.Fprintf(os.Stderr, "\r\033[K%s", text)
	}
}

func (p *progress) clear() { p.show("") }
