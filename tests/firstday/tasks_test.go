package firstday

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// tasks lists the guides that are not exactly one page. A test must restore what it has backed up,
// and the sections of one page can need different clusters.
var tasks = map[string][]section{
	"snapshots": {{"backup.md", "Save a snapshot"}, {"restore.md", "Restore a snapshot"}},
	"continuous backup": {
		{"backup.md", "Start a continuous backup"}, {"backup.md", "Verify a backup"}, {"backup.md", "Stop a backup"},
		{"restore.md", "Restore to a point in time"},
	},
	"tenant backup": {{"backup.md", "Back up all tenants"}, {"restore.md", "Rebuild a cluster with tenants"}, {"restore.md", "Restore one tenant"}},
	"scheduler":     {{"scaling.md", "Inspect the scheduler"}, {"scaling.md", "Tune or stop the scheduler"}, {"scaling.md", "Replica copies"}},
	"shards":        {{"scaling.md", "Manage shards manually"}},
}

// section names a second-level heading of a page.
type section struct{ page, heading string }

// guideText returns the sections of a task, or else the page docs/name.
func guideText(t *testing.T, name string) (text string) {
	t.Helper()
	if tasks[name] == nil {
		return readFile(t, "docs/"+name)
	}
	for _, s := range tasks[name] {
		_, body, found := strings.Cut(readFile(t, "docs/"+s.page), "\n## "+s.heading+"\n")
		require.True(t, found, "docs/%s has no section %q", s.page, s.heading)
		body, _, _ = strings.Cut(body, "\n## ")
		text += body
	}
	return text
}

func TestTasksCoverAllCommandsOfTheirPages(t *testing.T) {
	covered, pages := "", map[string]bool{}
	for name, sections := range tasks {
		covered += guideText(t, name)
		for _, s := range sections {
			pages[s.page] = true
		}
	}
	for name := range pages {
		for block := range readPage(t, "docs/"+name).Pending {
			if !strings.Contains(covered, block) {
				t.Errorf("no task has this block of docs/%s:\n%s", name, block)
			}
		}
	}
}
