package main

import (
	"encoding/json"
	"fmt"
	"os"
)

const dashboardFile = "kvd-dashboard.json"

type object = map[string]any

func main() {
	if err := os.WriteFile(dashboardFile, dashboard(), 0o644); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// dashboard returns the Grafana dashboard as JSON. It lays out single-value panels as small tiles,
// and graphs three to a line.
func dashboard() []byte {
	const width, figureWidth, figureHeight, graphWidth, graphHeight = 24, 4, 4, 8, 8
	var panels []object
	y, id := 0, 0
	add := func(p object, x, w, h int) {
		id++
		p["id"], p["gridPos"] = id, object{"x": x, "y": y, "w": w, "h": h}
		panels = append(panels, p)
	}
	for _, r := range rows {
		add(object{"type": "row", "title": r.title, "collapsed": false, "panels": []object{}}, 0, width, 1)
		y++
		x, height := 0, 0
		for _, p := range r.panels {
			w, h := graphWidth, graphHeight
			if p.kind == figure {
				w, h = figureWidth, figureHeight
			}
			if x+w > width {
				x, y = 0, y+height
			}
			add(p.object(), x, w, h)
			x, height = x+w, h
		}
		y += height
	}
	b, err := json.MarshalIndent(object{
		"title": "kvd", "uid": "kvd", "tags": []string{"kvd"}, "schemaVersion": 39, "editable": true,
		"refresh": "10s", "time": object{"from": "now-1h", "to": "now"},
		"templating": object{"list": []object{
			{"name": "datasource", "label": "Prometheus", "type": "datasource", "query": "prometheus"},
			variable("job", "Cluster", "label_values(kvd_server_version, job)"),
			variable("instance", "Member", `label_values(kvd_server_version{job=~"$job"}, instance)`),
		}},
		"panels": panels,
	}, "", "  ")
	if err != nil {
		panic(err) // cannot happen: maps of strings and numbers always marshal
	}
	return append(b, '\n')
}

func source() object { return object{"type": "prometheus", "uid": "${datasource}"} }

func variable(name, label, values string) object {
	return object{"name": name, "label": label, "type": "query", "datasource": source(), "query": values,
		"refresh": 2, "includeAll": true, "multi": true, "allValue": ".+",
		"current": object{"text": "All", "value": "$__all"}}
}

func (p panel) object() object {
	var targets []object
	for i, q := range p.queries {
		targets = append(targets, object{"refId": string(rune('A' + i)), "datasource": source(), "expr": q.expr, "legendFormat": q.legend})
	}
	return object{"type": p.kind, "title": p.title, "description": p.help, "datasource": source(), "targets": targets,
		"fieldConfig": object{"defaults": object{"unit": p.unit, "min": 0}, "overrides": []object{}}}
}
