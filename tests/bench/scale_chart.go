package main

import (
	"cmp"
	"fmt"
	"html"
	"math"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"
)

// The layout of the scale-out chart, in pixels. It has one panel per workload, in two columns.
const (
	panelWidth, panelHeight = (chartWidth - 2*chartMargin) / 2, 200
	plotLeft, plotTop       = 48, 36
	plotWidth, plotHeight   = 220, 130
	labelHeight             = 16
)

// scaleStyles distinguishes the systems by both color and dashes.
var scaleStyles = map[string]struct{ label, color, dashes string }{
	kindEtcd:         {"etcd", "#57606a", "2 3"},
	kindKvd:          {"kvd, default settings", "#0b5cad", "none"},
	kvdThreeReplicas: {"kvd, 3 replicas", "#b35900", "7 3"},
}

func (m scaleMethod) title(workload string) string {
	return map[string]string{
		"put":        "Puts",
		"get":        "Linearizable gets",
		"update":     "Guarded updates with three prefix watches",
		"txn":        "Transactions of two random keys",
		diskWorkload: fmt.Sprintf("Puts of %d KiB, disks limited to %g MiB/s", diskValueBytes>>10, m.DiskMiB),
	}[workload]
}

type scaleChart struct {
	strings.Builder
	// hollow is set once a point with a warning or a failure has been drawn.
	hollow bool
}

func (b *scaleChart) text(x, y int, attributes, content string) {
	fmt.Fprintf(b, "<text x=\"%d\" y=\"%d\" %s>%s</text>\n", x, y, attributes, html.EscapeString(content))
}

func (b *scaleChart) line(system, points string) {
	style := scaleStyles[system]
	fmt.Fprintf(b, "<polyline points=%q fill=\"none\" stroke=%q stroke-width=\"2\" stroke-dasharray=%q/>\n", points, style.color, style.dashes)
}

// chart draws the throughput by number of members, for the series that were measured.
func (all *scaleResults) chart() string {
	const title, top = "Requests per second by number of members (emulated machines)", 66
	var b scaleChart
	b.text(chartMargin, 30, `class="heading" font-size="16"`, title)
	panels, date, drawn := 0, "", map[string]bool{}
	for _, workload := range scaleWorkloads {
		var series []*scaleSeries
		for _, system := range scaleSystems {
			if s := all.find(workload, system); len(s.measured()) > 0 {
				series, date, drawn[system] = append(series, s), max(date, s.Date), true
			}
		}
		if len(series) > 0 {
			b.panel(chartMargin+panels%2*panelWidth, top+panels/2*panelHeight, all.Method.title(workload), series)
			panels++
		}
	}
	x := chartMargin
	for _, system := range scaleSystems {
		if label := scaleStyles[system].label; drawn[system] {
			b.line(system, fmt.Sprintf("%d,50 %d,50", x, x+27))
			b.text(x+34, 55, `class="label"`, label)
			x += 60 + 7*len(label)
		}
	}
	m, versions := all.Method, fmt.Sprintf("kvd %.8s", all.Setup.Commit)
	if drawn[kindEtcd] {
		versions += " and etcd " + all.Setup.Etcd
	}
	notes := []string{
		m.describe(),
		fmt.Sprintf("kvd starts with one shard and adapts for up to %g s. Medians of %d × %g s. In parentheses: the gain over three members.",
			m.AdaptSeconds, m.Rounds, m.Seconds),
		fmt.Sprintf("%s, %s. The host has %d cores (%s).", versions, date, all.Setup.Cores, all.Setup.CPU),
	}
	if b.hollow {
		notes = append(notes, "Hollow points: requests failed, or the emulated machines were not the limit.")
	}
	y := top + (panels+1)/2*panelHeight
	for _, note := range notes {
		y += labelHeight
		b.text(chartMargin, y, `class="note"`, note)
	}
	return fmt.Sprintf(chartHead, chartWidth, y+labelHeight, title) + b.String() + "</svg>\n"
}

// axisStep returns a round distance between grid lines, of which at most five reach highest.
func axisStep(highest float64) float64 {
	for power := 1.0; ; power *= 10 {
		for _, step := range []float64{power, 2 * power, 5 * power} {
			if 5*step >= highest {
				return step
			}
		}
	}
}

func (b *scaleChart) panel(left, top int, title string, series []*scaleSeries) {
	b.text(left, top+20, `class="heading"`, title)
	var sizes []int
	highest := 1.0
	for _, s := range series {
		for _, c := range s.Cells {
			sizes, highest = append(sizes, c.Members), max(highest, s.rate(c.Members))
		}
	}
	slices.Sort(sizes)
	sizes = slices.Compact(sizes)
	step := axisStep(highest)
	highest = step * math.Ceil(highest/step)
	left += plotLeft
	right, bottom := left+plotWidth, top+plotTop+plotHeight
	x := func(members int) int {
		return right - plotWidth*(slices.Max(sizes)-members)/max(1, slices.Max(sizes)-sizes[0])
	}
	y := func(rate float64) int { return bottom - int(math.Round(plotHeight*rate/highest)) }
	for rate := 0.0; rate <= highest; rate += step {
		fmt.Fprintf(b, "<path d=\"M%d %dH%d\" stroke=\"#d0d7de\"/>\n", left, y(rate), right)
		b.text(left-8, y(rate)+4, `class="note value"`, humanize.Comma(int64(rate)))
	}
	for _, n := range sizes {
		b.text(x(n), bottom+labelHeight, `class="note" text-anchor="middle"`, fmt.Sprint(n))
	}
	b.text(right+10, bottom+labelHeight, `class="note"`, "members")

	// Label the lines from the bottom up, and move each label above the previous one.
	last := func(s *scaleSeries) float64 { return s.Cells[len(s.Cells)-1].summary().PerSecond }
	slices.SortStableFunc(series, func(a, b *scaleSeries) int { return cmp.Compare(last(a), last(b)) })
	labelY := bottom + labelHeight
	for _, s := range series {
		color, points, dots := scaleStyles[s.System].color, "", ""
		for _, c := range s.Cells {
			cx, cy, fill := x(c.Members), y(s.rate(c.Members)), color
			if c.failure() != nil || c.warning(s.Workload) != "" {
				fill, b.hollow = "#fff", true
			}
			points += fmt.Sprintf("%d,%d ", cx, cy)
			dots += fmt.Sprintf("<circle cx=\"%d\" cy=\"%d\" r=\"3.5\" fill=%q stroke=%q/>\n", cx, cy, fill, color)
		}
		b.line(s.System, points)
		b.WriteString(dots)
		label := formatValue(last(s))
		if base := s.rate(baseMembers); base > 0 && len(s.Cells) > 1 {
			label += " (" + formatGain(last(s), base) + ")"
		}
		labelY = min(y(last(s))+5, labelY-labelHeight)
		b.text(x(s.Cells[len(s.Cells)-1].Members)+10, labelY, fmt.Sprintf("fill=%q", color), label)
	}
}
