package version

import (
	"fmt"
	"regexp"
	"runtime/debug"
	"strconv"
	"strings"
	"time"
)

const (
	module      = "github.com/kvd-io/kvd"
	unstamped   = "v0.0.0-dev"
	unknown     = "unknown"
	development = "(devel)" // what Go calls a module whose version it does not know
)

// init determines Version and Commit, unless the linker has set Version. The information from `git
// archive` takes precedence over Go's build information. If the archive was unpacked inside another
// repository, Go would report that repository's commit as kvd's.
func init() {
	if Version != unstamped {
		return
	}
	if version, commit, ok := fromArchive(archived); ok {
		Version, Commit = version, commit
	} else if info, ok := debug.ReadBuildInfo(); ok {
		Version, Commit = fromBuild(info)
	}
	Version = withLevel(Version, Newest)
}

// withLevel replaces a version that no tag precedes with v0.LEVEL.0-TIME+COMMIT, which sorts by
// level and then by commit time. packaging/version.sh produces the same form.
func withLevel(version string, level Level) string {
	if version == unstamped {
		return fmt.Sprintf("v0.%d.0-dev", level)
	}
	found := neverTagged.FindStringSubmatch(version)
	if found == nil {
		return version
	}
	return fmt.Sprintf("v0.%d.0-%s+%s%s", level, found[1], found[2], strings.ReplaceAll(found[3], "+", "."))
}

// fromArchive parses the line that `git archive` fills in: "commit seconds description". The
// description is missing if no tag is reachable from the commit. The version is then a Go
// pseudo-version, as for any untagged commit.
func fromArchive(line string) (version, commit string, ok bool) {
	fields := strings.Fields(line)
	if len(fields) < 2 || !fullCommit.MatchString(fields[0]) {
		return "", "", false
	}
	commit = fields[0]
	if len(fields) == 3 && !strings.HasPrefix(fields[2], "%") { // an old git leaves it as it is
		return fields[2], commit, true
	}
	seconds, err := strconv.ParseInt(fields[1], 10, 64)
	if err != nil {
		return "", "", false
	}
	return "v0.0.0-" + time.Unix(seconds, 0).UTC().Format("20060102150405") + "-" + commit[:12], commit, true
}

var (
	fullCommit = regexp.MustCompile(`^[0-9a-f]{40,64}$`)
	// neverTagged matches the Go pseudo-version of a commit that no tag precedes.
	neverTagged = regexp.MustCompile(`^v0\.0\.0-([0-9]{14})-([0-9a-f]{8})[0-9a-f]{4}(\+dirty)?$`)
	// untagged matches the end of a Go pseudo-version: the commit time and the first 12 digits of
	// the commit hash.
	untagged = regexp.MustCompile(`[-.][0-9]{14}-([0-9a-f]{12})(\+.*)?$`)
)

// fromBuild reads the version and commit from the build information that Go embeds in the binary.
// That is the version passed to `go install`, or the version of the repository in which `go build`
// ran. kvd may be the main module or a dependency of another program.
func fromBuild(info *debug.BuildInfo) (version, commit string) {
	version, commit = unstamped, unknown
	kvd := &info.Main
	if kvd.Path == module {
		for _, setting := range info.Settings {
			if setting.Key == "vcs.revision" {
				commit = setting.Value
			}
		}
	} else {
		kvd = dependency(info.Deps)
	}
	if kvd == nil || kvd.Version == "" || kvd.Version == development {
		return version, commit
	}
	if found := untagged.FindStringSubmatch(kvd.Version); found != nil && commit == unknown {
		commit = found[1]
	}
	return kvd.Version, commit
}

// dependency returns kvd's module from the dependencies of another program, or its replacement if
// the program's go.mod replaces it. It returns nil if kvd is not a dependency.
func dependency(modules []*debug.Module) *debug.Module {
	for _, m := range modules {
		if m.Path != module {
			continue
		}
		if m.Replace != nil {
			return m.Replace
		}
		return m
	}
	return nil
}
