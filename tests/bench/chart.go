package main

import (
	"fmt"
	"html"
	"strings"
)

// The chart's layout, in pixels. The columns of values are right-aligned.
const (
	chartWidth, chartMargin, chartRow = 820, 20, 26
	chartEtcd, chartKvd               = 370, 440
	chartBars, chartLongestBar        = 465, 280
)

// chartHead is the format string for the start of the SVG chart. Its arguments are the width, the
// height and the title. The opaque background keeps the chart readable on dark pages.
const chartHead = `<svg xmlns="http://www.w3.org/2000/svg" width="%[1]d" height="%[2]d" viewBox="0 0 %[1]d %[2]d" role="img"
     font-family="Helvetica, Arial, sans-serif" font-size="14" fill="#1f2328">
<title>%[3]s</title>
<style>
  .heading { font-weight: bold }
  .value { text-anchor: end }
  .note { font-size: 12px; fill: #57606a }
  .better { fill: #0b5cad }
  .worse { fill: #d9770b }
  .etcd { stroke: #1f2328; stroke-dasharray: 4 3 }
</style>
<rect width="%[1]d" height="%[2]d" rx="10" fill="#fff" stroke="#d0d7de"/>
`

// chart draws one bar per row, whose length is kvd's value relative to etcd's.
func (all *results) chart() (string, error) {
	longest := 2.0
	for _, p := range chartPanels {
		for _, r := range p.rows {
			f, err := all.figure(r.group, r.figure)
			if err != nil {
				return "", err
			}
			longest = max(longest, f.ratio())
		}
	}
	scale := chartLongestBar / longest
	var b strings.Builder
	y := 6
	text := func(x int, class, content string) {
		fmt.Fprintf(&b, "<text x=\"%d\" y=\"%d\" class=%q>%s</text>\n", x, y, class, html.EscapeString(content))
	}
	for _, p := range chartPanels {
		y += chartRow
		text(chartMargin, "heading", p.heading)
		text(chartEtcd, "heading value", "etcd")
		text(chartKvd, "heading value", "kvd")
		text(chartBars, "heading", "kvd relative to etcd (dashed line: 1×)")
		top := y + 8
		for _, r := range p.rows {
			y += chartRow
			f := all.Groups[r.group].Figures[r.figure]
			text(chartMargin, "label", r.label)
			text(chartEtcd, "value", formatValue(f.Etcd))
			text(chartKvd, "value", formatValue(f.Kvd))
			class := "better"
			if cost(r.figure, f) > 1 {
				class = "worse"
			}
			fmt.Fprintf(&b, "<rect x=\"%d\" y=\"%d\" width=\"%.0f\" height=\"16\" class=%q/>\n", chartBars, y-13, f.ratio()*scale, class)
			text(chartBars+int(max(1, f.ratio())*scale)+6, "label", formatRatio(f))
		}
		fmt.Fprintf(&b, "<path d=\"M%.0f %dV%d\" class=\"etcd\"/>\n", chartBars+scale, top, y+8)
		y += chartRow / 2
	}
	s := all.Setup
	y += 14
	text(chartMargin, "note", "Blue: kvd is better. Orange: kvd is worse. Three members, 8 shards unless stated; requests come from 100 clients.")
	y += 17
	text(chartMargin, "note", fmt.Sprintf("kvd %.8s and etcd %s, %s. Members and clients share %d cores (%s).", s.Commit, s.Etcd, all.date(), s.Cores, s.CPU))
	return fmt.Sprintf(chartHead, chartWidth, y+16, "Throughput, recovery time and memory of kvd and etcd") + b.String() + "</svg>\n", nil
}
