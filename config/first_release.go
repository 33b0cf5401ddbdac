package config

import (
	"fmt"
	"os"
	"slices"
	"strconv"

	"go.yaml.in/yaml/v3"

	"github.com/kvd-io/kvd/internal/textutil"
)

// kvd's first release applied YAML's type rules to string settings in the configuration file: the
// token 0123 became 83, the name 007 became 7, and yes became true. Strings are now read exactly as
// written, but a member that was created with the old interpretation must still find its data
// directory and its cluster.

// formerly returns the value that kvd's first release parsed from node, using YAML's rules for
// numbers and booleans. text is the value as it is parsed now.
func formerly(node *yaml.Node, text string) string {
	if node.Kind != yaml.ScalarNode || node.Style != 0 || node.ShortTag() == "!!binary" {
		return text
	}
	if on, ok := textutil.ParseYAMLBool(node.Value); ok {
		return strconv.FormatBool(on)
	}
	if number, err := scalar(node, kindNumber); err == nil {
		return number
	}
	return text
}

// readFormerly records the different value that kvd's first release parsed for a flag. It does so
// only for flags on which stored data depends.
func (c *Config) readFormerly(flag, former string) {
	switch flag {
	case "name", "data-dir", "wal-dir", "initial-cluster-token":
		if c.former == nil {
			c.former = make(map[string]string)
		}
		c.former[flag] = former
	}
}

// ignoredFormerly records that earlier releases ignored a directory setting because its key has
// nonstandard separators, such as data_dir. A member that such a release created has its data in
// the default location.
func (c *Config) ignoredFormerly(flag string) {
	if flag == "data-dir" || flag == "wal-dir" {
		c.formerlyIgnored = append(c.formerlyIgnored, flag)
	}
}

// keepDirectories handles an upgrade from a release that parsed the configuration file differently,
// and so created the data or WAL directory under another path. If that directory exists and the
// configured one does not, the member keeps using the existing directory.
func (c *Config) keepDirectories() {
	formerData := c.former["data-dir"]
	if name := c.former["name"]; name != "" && !c.Explicit("data-dir") {
		formerData = name + dataDirSuffix
	}
	if slices.Contains(c.formerlyIgnored, "data-dir") {
		formerData = c.Name + dataDirSuffix
	}
	if slices.Contains(c.formerlyIgnored, "wal-dir") && !isDirectory(c.WALDir) && (isDirectory(c.DataDir) || isDirectory(formerData)) {
		c.warn("wal-dir", fmt.Sprintf("the raft log stays in the data directory: earlier releases of kvd ignored this key "+
			"because it is not spelled wal-dir, and %q does not exist yet", c.WALDir))
		c.WALDir = ""
	}
	for _, dir := range []struct {
		flag, former string
		path         *string
	}{{"data-dir", formerData, &c.DataDir}, {"wal-dir", c.former["wal-dir"], &c.WALDir}} {
		if dir.former == "" || isDirectory(*dir.path) || !isDirectory(dir.former) {
			continue
		}
		c.warn(dir.flag, fmt.Sprintf("the member keeps using %q instead of %q, because an earlier release of kvd read the "+
			"configuration file that way and created that directory. Write %[3]s: "+
			"%[1]q in the file, or rename the directory while the member is stopped",
			dir.former, *dir.path, dir.flag))
		*dir.path = dir.former
	}
	if former, ok := c.former["initial-cluster-token"]; ok {
		c.warn("initial-cluster-token", fmt.Sprintf("the value is read as %q, but the first release of kvd read it as %q. "+
			"To make all members agree, write it with quotes: %[2]q for a cluster that was created with that release, "+
			"%[1]q for any other",
			c.InitialClusterToken, former))
	}
}

func isDirectory(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}
