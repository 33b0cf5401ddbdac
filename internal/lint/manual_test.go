package lint

import (
	"go/ast"
	"go/token"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func readFile(t *testing.T, name string) string {
	t.Helper()
	content, err := os.ReadFile(filepath.Join(root(t), name))
	require.NoError(t, err)
	return string(content)
}

var (
	fenced      = regexp.MustCompile("(?s)```.*?```")
	heading     = regexp.MustCompile(`(?m)^#+ (.*)$`)
	htmlAnchor  = regexp.MustCompile(`<a id="([^"]+)">`)
	punctuation = regexp.MustCompile(`[^\pL\pN _-]`)
	sectionLink = regexp.MustCompile(`\]\(([\w./-]+\.md)?#([^)]+)\)`)
)

// anchors returns the anchors of a page's headings, as GitHub derives them, and its HTML anchors.
func anchors(page string) map[string]bool {
	all, text := map[string]bool{}, fenced.ReplaceAllString(page, "")
	for _, match := range heading.FindAllStringSubmatch(text, -1) {
		all[strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(match[1]), ""), " ", "-")] = true
	}
	for _, match := range htmlAnchor.FindAllStringSubmatch(text, -1) {
		all[match[1]] = true
	}
	return all
}

func TestMarkdownLinksPointToExistingSections(t *testing.T) {
	pages := map[string]string{}
	for _, name := range files(t) {
		if strings.HasSuffix(name, ".md") && !strings.Contains(name, "/testdata/") {
			pages[name] = readFile(t, name)
		}
	}
	require.NotEmpty(t, pages)
	for name, text := range pages {
		for _, match := range sectionLink.FindAllStringSubmatch(text, -1) {
			target := name
			if match[1] != "" {
				target = path.Join(path.Dir(name), match[1])
			}
			if !anchors(pages[target])[match[2]] {
				t.Errorf("%s: %s has no section #%s", name, target, match[2])
			}
		}
	}
}

func TestDocsIndexListsEveryPage(t *testing.T) {
	index := readFile(t, "docs/README.md")
	for _, name := range files(t) {
		page, found := strings.CutPrefix(name, "docs/")
		if !found || !strings.HasSuffix(page, ".md") || page == "README.md" {
			continue
		}
		if !strings.Contains(index, "]("+page) {
			t.Errorf("docs/README.md does not list %s", page)
		}
	}
}

// measuredFigure matches the numbers that only a measurement yields: those with a decimal point or
// with three or more digits.
var measuredFigure = regexp.MustCompile(`\d+([.,]\d+)+|\d{3,}`)

func TestReadmeRepeatsOnlyPublishedFigures(t *testing.T) {
	// The outages after failures are in evaluate.md.
	published := measuredFigure.FindAllString(readFile(t, "docs/performance.md")+readFile(t, "docs/evaluate.md"), -1)
	checked := 0
	for section := range strings.SplitSeq(readFile(t, "README.md"), "\n## ") {
		if title, _, _ := strings.Cut(section, "\n"); title != "Highlights" && title != "Benchmarks" && title != "Limitations" {
			continue
		}
		checked++
		for _, figure := range measuredFigure.FindAllString(section, -1) {
			if !slices.Contains(published, figure) {
				t.Errorf("README.md has the figure %s, which is not in docs/performance.md or docs/evaluate.md", figure)
			}
		}
	}
	require.Equal(t, 3, checked)
}

func TestRunbookCoversEveryAlert(t *testing.T) {
	sections := anchors(readFile(t, "docs/runbook.md"))
	alerts := regexp.MustCompile(`- alert: (\w+)`).FindAllStringSubmatch(readFile(t, "packaging/monitoring/kvd-alerts.yaml"), -1)
	require.NotEmpty(t, alerts)
	for _, alert := range alerts {
		if !sections[strings.ToLower(alert[1])] {
			t.Errorf("docs/runbook.md has no section for %s", alert[1])
		}
	}
}

// TestTroubleshootingGuideQuotesOnlyMessagesThatExistInCode checks that operators who search for an
// error text find it. In a quoted message, "..." stands for a value. etcd's own errors are defined
// outside this module.
func TestTroubleshootingGuideQuotesOnlyMessagesThatExistInCode(t *testing.T) {
	var messages strings.Builder
	for _, file := range goFiles(t) {
		if file.test() || strings.HasPrefix(file.path, "tests/") {
			continue
		}
		ast.Inspect(file.syntax, func(node ast.Node) bool {
			if literal, ok := node.(*ast.BasicLit); ok && literal.Kind == token.STRING {
				text, err := strconv.Unquote(literal.Value)
				require.NoError(t, err)
				messages.WriteString(text) // no separator: long messages consist of several literals
			}
			return true
		})
	}
	checked := 0
	for line := range strings.Lines(readFile(t, "docs/troubleshooting.md")) {
		if !strings.HasPrefix(line, "| `") {
			continue
		}
		cell, _, _ := strings.Cut(line, " | ")
		for _, match := range quoted.FindAllStringSubmatch(cell, -1) {
			if strings.HasPrefix(match[1], "etcdserver: ") {
				continue
			}
			for part := range strings.SplitSeq(match[1], "...") {
				checked++
				if !strings.Contains(messages.String(), strings.TrimSpace(part)) {
					t.Errorf("docs/troubleshooting.md quotes %q, which no message contains", part)
				}
			}
		}
	}
	require.NotZero(t, checked)
}

// citedByReleases lists the pages and sections that released binaries, charts and alerts name.
const citedByReleases = `kubernetes.md past.md runbook.md security.md upgrades.md recovery.md
recovery.md#when-a-majority-is-lost recovery.md#members-started-without-their-volumes recovery.md#restore-from-volume-snapshots
backup.md#back-up-all-tenants tenants.md#route-by-dns-name scaling.md#disk-space-for-copies`

func TestPagesThatReleasesCiteExist(t *testing.T) {
	for cited := range strings.FieldsSeq(citedByReleases) {
		name, section, _ := strings.Cut(cited, "#")
		if page := readFile(t, "docs/"+name); section != "" && !anchors(page)[section] {
			t.Errorf("docs/%s has no section #%s", name, section)
		}
	}
}
