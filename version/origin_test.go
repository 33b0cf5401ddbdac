package version

import (
	"os/exec"
	"runtime/debug"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const someCommit = "663b4f5d1c692af2309582169d5e05f6aebe565e"

func TestVersionIsDerivedFromGitArchiveMetadata(t *testing.T) {
	for _, c := range []struct{ line, version string }{
		{someCommit + " 1797895177 v0.3.0", "v0.3.0"},
		{someCommit + " 1797895177 v0.3.0-12-g663b4f5", "v0.3.0-12-g663b4f5"},
		{someCommit + " 1797895177 ", "v0.0.0-20261221231937-663b4f5d1c69"},
		{someCommit + " 1797895177 %(describe:tags=true)", "v0.0.0-20261221231937-663b4f5d1c69"},
	} {
		version, commit, ok := fromArchive(c.line)
		require.True(t, ok, c.line)
		require.Equal(t, c.version, version)
		require.Equal(t, someCommit, commit)
	}
	for _, line := range []string{archived, "", someCommit, someCommit + " soon", "663b4f5 1797895177 v1"} {
		_, _, ok := fromArchive(line)
		require.False(t, ok, "%q", line)
	}
}

// TestGitArchiveEmbedsTheCommitHash checks that `git archive` writes the commit and its time where
// fromArchive expects them.
func TestGitArchiveEmbedsTheCommitHash(t *testing.T) {
	head, err := exec.Command("git", "rev-parse", "HEAD").Output()
	if err != nil {
		t.Skip("this is no clone of the repository:", err)
	}
	archive, err := exec.Command("git", "-C", "..", "archive", "HEAD", "version/archive.go").Output()
	require.NoError(t, err)
	_, line, _ := strings.Cut(string(archive), `archived = "`)
	line, _, _ = strings.Cut(line, `"`)
	_, commit, ok := fromArchive(line)
	require.True(t, ok, "%q", line)
	require.Equal(t, strings.TrimSpace(string(head)), commit)
}

func TestVersionIsDerivedFromGoBuildInfo(t *testing.T) {
	revision := []debug.BuildSetting{{Key: "vcs", Value: "git"}, {Key: "vcs.revision", Value: someCommit}}
	kvd := func(version string) debug.Module { return debug.Module{Path: module, Version: version} }
	other := debug.Module{Path: "example.com/program", Version: "v9.9.9"}
	released, fork := kvd("v0.3.0"), kvd("v0.3.0")
	fork.Replace = &debug.Module{Path: "example.com/fork", Version: "v0.3.1"}
	for name, c := range map[string]struct {
		info            debug.BuildInfo
		version, commit string
	}{
		"go install of a release": {debug.BuildInfo{Main: released}, "v0.3.0", unknown},
		"go install of a commit": {
			debug.BuildInfo{Main: kvd("v0.3.1-0.20261221231937-663b4f5d1c69")},
			"v0.3.1-0.20261221231937-663b4f5d1c69", "663b4f5d1c69",
		},
		"go build in a clone": {
			debug.BuildInfo{Main: kvd("v0.0.0-20261221231937-663b4f5d1c69+dirty"), Settings: revision},
			"v0.0.0-20261221231937-663b4f5d1c69+dirty", someCommit,
		},
		"go build without the clone's stamp": {debug.BuildInfo{Main: kvd(development)}, unstamped, unknown},
		"within another program":             {debug.BuildInfo{Main: other, Deps: []*debug.Module{&released}, Settings: revision}, "v0.3.0", unknown},
		"within another program, a fork":     {debug.BuildInfo{Main: other, Deps: []*debug.Module{&fork}}, "v0.3.1", unknown},
		"nothing known":                      {debug.BuildInfo{}, unstamped, unknown},
	} {
		version, commit := fromBuild(&c.info)
		require.Equal(t, c.version, version, name)
		require.Equal(t, c.commit, commit, name)
	}
}

func TestUntaggedVersionIsDerivedFromTheLevel(t *testing.T) {
	for given, want := range map[string]string{
		unstamped:                                  "v0.7.0-dev",
		"v0.0.0-20261221231937-663b4f5d1c69":       "v0.7.0-20261221231937+663b4f5d",
		"v0.0.0-20261221231937-663b4f5d1c69+dirty": "v0.7.0-20261221231937+663b4f5d.dirty",
		"v0.3.1-0.20261221231937-663b4f5d1c69":     "v0.3.1-0.20261221231937-663b4f5d1c69",
		"v0.3.0":                                   "v0.3.0",
	} {
		require.Equal(t, want, withLevel(given, Level7))
	}
}

func TestReleaseScriptAgreesOnTheUntaggedVersion(t *testing.T) {
	head, err := exec.Command("git", "log", "-1", "--format=%H %ct").Output()
	if err != nil || exec.Command("git", "describe", "--tags").Run() == nil {
		t.Skip("this is not an untagged clone of the repository")
	}
	pseudo, _, _ := fromArchive(string(head))
	printed, err := exec.Command("sh", "../packaging/version.sh").Output()
	require.NoError(t, err)
	require.Equal(t, withLevel(pseudo, Newest), strings.TrimSuffix(strings.TrimSpace(string(printed)), ".dirty"))
}
