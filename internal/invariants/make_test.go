package invariants

import (
	"go/build"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// "make test" must set a build tag that enables the assertions, or the unit tests would never check
// them.
func TestAssertionsAreEnabledByTheTestTargetOfTheMakefile(t *testing.T) {
	if _, err := exec.LookPath("make"); err != nil {
		t.Skip("make is not installed")
	}
	// Reading the file makes Go's test cache depend on it.
	_, err := os.ReadFile("../../Makefile")
	require.NoError(t, err)
	for _, race := range []string{"RACE=", "RACE=1"} {
		dryRun := exec.Command("make", "-n", "-C", "../..", "test", race, "UNITS=unit-packages", "ARGS=")
		dryRun.Env = append(os.Environ(), "MAKEFLAGS=")
		out, err := dryRun.CombinedOutput()
		require.NoError(t, err, "%s", out)
		tags := regexp.MustCompile(`(?m)^(?:CGO_ENABLED=1)? ?go test .*-tags[ =](\S+) .*unit-packages$`).FindSubmatch(out)
		require.NotNil(t, tags, "make test %s sets no build tags for the unit tests:\n%s", race, out)
		context := build.Default
		context.BuildTags = strings.Split(string(tags[1]), ",")
		on, err := context.MatchFile(".", "on.go")
		require.NoError(t, err)
		require.True(t, on, "the tags %s of make test %s do not enable assertions", tags[1], race)
	}
}
