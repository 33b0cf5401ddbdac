package config

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/internal/textutil"
)

// A member that looks for its data in the wrong directory starts with an empty store. The checks in
// this file refuse that start. They never stop a member whose directory already holds data.

// pathMistakes lists the signs that a path is not what the operator meant.
var pathMistakes = []textutil.NameMistake{
	{Pattern: regexp.MustCompile(`^~`), Cause: "kvd does not expand ~"},
	{Pattern: regexp.MustCompile("\\$[A-Za-z_{(]|\\{\\{|`|%[A-Za-z_]+%|(^|/)%[A-Za-z]"), Cause: "kvd does not expand variables"},
	{Pattern: regexp.MustCompile(`<.*>|\{.*\}|(^|/)(__\w+__|@\w+@)|^(None|null|undefined)$`), Cause: "the name looks like a template that was not filled in"},
	{Pattern: regexp.MustCompile(`^\pC|\pC$`), Cause: "the name begins or ends with an invisible control character"},
	{Pattern: regexp.MustCompile(`\s#`), Cause: "the comment is part of the name"},
	{Pattern: regexp.MustCompile(`^[-=]`), Cause: "the name looks like a part of a flag"},
}

// checkDirectories rejects a data or WAL directory that is empty and probably not the intended one.
func (c *Config) checkDirectories(wrong *problems) {
	for _, dir := range []struct {
		flag, path string
		used       func(string) bool
	}{{"data-dir", c.DataDir, holdsMember}, {"wal-dir", c.WALDir, holdsFiles}} {
		if cause := textutil.FindNameMistake(dir.path, pathMistakes); cause != "" && !dir.used(dir.path) {
			wrong.about(dir.flag, "name").addf("--%s %q would be a new, empty directory, because %s: write the directory's full path",
				dir.flag, dir.path, cause)
		}
	}
	for _, suspect := range c.suspects {
		if c.source(suspect.Settings[0]).text == "" && !holdsMember(c.DataDir) {
			suspect.Err = fmt.Errorf("%w (the member would start with an empty store in %q)", suspect.Err, c.DataDir)
			wrong.add(suspect)
		}
	}
}

// suspect records a probable failed attempt to set flag, which is data-dir or wal-dir.
func (c *Config) suspect(flag string, source Source, format string, args ...any) {
	c.suspects = append(c.suspects, &Problem{Settings: []string{flag}, Source: source, Err: fmt.Errorf(format, args...)})
}

// suspectEmpty records an empty value of data-dir or config-file.
func (c *Config) suspectEmpty(source Source, name string) {
	c.suspect("data-dir", source, "%s is empty, perhaps because a variable is not set: set or remove it", name)
}

// holdsMember reports whether a directory has the identity file of a kvd member, or the data of an
// etcd member before or during its conversion. It also returns true if the directory is unreadable,
// so that the start reports the reason.
func holdsMember(path string) bool {
	return slices.ContainsFunc([]string{"kvd.json", "member", "etcd-member"}, func(name string) bool {
		_, err := os.Lstat(filepath.Join(path, name))
		return !errors.Is(err, fs.ErrNotExist)
	})
}

func holdsFiles(path string) bool {
	entries, _ := os.ReadDir(path) // a missing directory has no entries
	return len(entries) > 0
}

const (
	dataWords = `(data|db|database|storage|store)`
	pathWords = `(dir|directory|path|folder|location|root|home)s?`
)

var (
	dataDirSynonym = regexp.MustCompile(`^` + dataWords + pathWords + `$`)
	walDirSynonym  = regexp.MustCompile(`^wal` + pathWords + `$`)
	// vagueDataDir matches names that mean data-dir only as keys of the file. Other programs have
	// variables such as ETCD_DIR.
	vagueDataDir = regexp.MustCompile(`^(` + dataWords + `|` + pathWords + `)$`)
	// decoration matches the parts of a name that directoryMeant does not compare.
	decoration = regexp.MustCompile(`^(etcd|kvd)|[^a-z]`)
)

// directoryMeant returns "data-dir" or "wal-dir" if an unknown name resembles it, and otherwise "".
func directoryMeant(name string) string {
	word := decoration.ReplaceAllString(strings.ToLower(name), "")
	resembles := func(flag string) bool {
		typos := distance(word, plain(flag))
		return typos <= 1 || typos == 2 && word[0] == flag[0]
	}
	switch {
	case resembles("data-dir") || dataDirSynonym.MatchString(word):
		return "data-dir"
	case resembles("wal-dir") || walDirSynonym.MatchString(word):
		return "wal-dir"
	}
	return ""
}
