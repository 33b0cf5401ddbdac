package promised

import (
	"flag"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// top is the root of the repository.
const top = "../.."

var update = flag.Bool("update", false, "add the names of the last release to the lists")

// kinds are the kinds of names that a build exposes. Each has a list in released.KIND.txt. Metrics
// come last, because requesting the routes creates some of them.
var kinds = []string{"command", "setting", "route", "metric"}

// surface holds the sorted names that a build exposes, by kind.
type surface map[string][]string

func (b surface) add(kind, what string) {
	if at, found := slices.BinarySearch(b[kind], what); !found {
		b[kind] = slices.Insert(b[kind], at, what)
	}
}

// surfaceOf collects the names that a build exposes. It starts a member to find the routes and
// metrics.
func surfaceOf(t *testing.T, kvd, kvctl string) surface {
	t.Helper()
	all := surface{}
	all.addKvctlCommands(t, kvctl)
	all.addKvdSettings(t, kvd)
	member := startMember(t, kvd)
	for _, route := range routesToTry(t) {
		if served(t, member, route) {
			all.add("route", route)
		}
	}
	exercise(t, member)
	for _, metric := range metricsOf(t, member) {
		all.add("metric", metric)
	}
	return all
}

// TestBuildKeepsReleasedCommandsSettingsRoutesAndMetrics checks that the current build still has
// every name in the released.*.txt lists.
func TestBuildKeepsReleasedCommandsSettingsRoutesAndMetrics(t *testing.T) {
	kvd, kvctl := os.Getenv("KVD_TEST_BIN"), os.Getenv("KVD_TEST_KVCTL")
	if kvd == "" || kvctl == "" || *update {
		t.Skip("needs the binaries of today's build")
	}
	exempt := readExceptions(t)
	today := surface{}
	today.addKvctlCommands(t, kvctl)
	today.addKvdSettings(t, kvd)
	member := startMember(t, kvd)
	exercise(t, member)
	for _, kind := range kinds {
		for _, what := range readList(t, kind) {
			_, has := slices.BinarySearch(today[kind], what)
			switch {
			case exempt.allows(kind, what):
				continue
			case kind == "route":
				has = served(t, member, what)
			case kind == "metric": // some metrics appear only after a delay
				has = true
				require.Eventually(t, func() bool { return hasMetric(metricsOf(t, member), what) }, 30*time.Second, 200*time.Millisecond,
					"today's build lacks the metric %s, which a released one has: see docs/promises.md", what)
			}
			if !has {
				t.Errorf("today's build lacks the %s %s, which a released one has: see docs/promises.md", kind, what)
			}
		}
		exempt.checkAllUsed(t, kind)
	}
}

// TestReleased checks that the released.*.txt lists contain every name of the last release. With
// -update, it adds the missing names.
func TestReleased(t *testing.T) {
	kvd, kvctl := testcluster.Released(t, testcluster.LastRelease(t))
	all := surfaceOf(t, kvd, kvctl)
	for _, kind := range kinds {
		listed := readList(t, kind)
		if *update {
			for _, what := range listed {
				all.add(kind, what)
			}
			require.NoError(t, os.WriteFile(listFile(kind), []byte(strings.Join(all[kind], "\n")+"\n"), 0o644))
			continue
		}
		for _, what := range all[kind] {
			require.Contains(t, listed, what, "make promised adds the names of the last release")
		}
	}
}

func listFile(kind string) string { return "released." + kind + ".txt" }

func readList(t *testing.T, kind string) []string {
	t.Helper()
	text, err := os.ReadFile(listFile(kind))
	require.NoError(t, err)
	lines := strings.FieldsFunc(string(text), func(r rune) bool { return r == '\n' })
	require.NotEmpty(t, lines)
	return lines
}

// startMember starts a member with all optional HTTP endpoints enabled.
func startMember(t *testing.T, kvd string) *cluster.Member {
	t.Helper()
	c, err := cluster.Start(t.Context(), cluster.Options{Binary: kvd, Args: []string{"--enable-pprof", "--log-level=debug"}})
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return c.Members[0]
}
