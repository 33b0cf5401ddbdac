package config

import (
	"fmt"
	"os"
	"slices"

	"go.yaml.in/yaml/v3"
)

// The first release read text in a configuration file by YAML's rules: a token 0123 was 83, a name
// 007 was 7, and yes was true. Text is now read as written, but a member that started with the old
// reading must still find its directory and its cluster.

// formerly is how the first release read a value that text is read of.
func formerly(node *yaml.Node, text string) string {
	if node.Kind != yaml.ScalarNode || node.Style != 0 || node.ShortTag() == "!!binary" {
		return text
	}
	if word := truth(node.Value); word == "true" || word == "false" {
		return word
	}
	if number, err := scalar(node, kindNumber); err == nil {
		return number
	}
	return text
}

// readFormerly notes a reading of the first release that differs, where something that is stored
// depends on it.
func (c *Config) readFormerly(flag, former string) {
	switch flag {
	case "name", "data-dir", "wal-dir", "initial-cluster-token":
		if c.former == nil {
			c.former = make(map[string]string)
		}
		c.former[flag] = former
	}
}

// ignoredFormerly notes that former releases passed over a setting because of the signs in its key.
// A member that began so has its data elsewhere.
func (c *Config) ignoredFormerly(flag string) {
	if flag == "data-dir" || flag == "wal-dir" {
		c.passedOver = append(c.passedOver, flag)
	}
}

// keepDirectories goes on with the directories that a member has, where the first release named
// them by its own reading. It checks whether they exist.
func (c *Config) keepDirectories() {
	formerData := c.former["data-dir"]
	if name := c.former["name"]; name != "" && !c.Explicit("data-dir") {
		formerData = name + dataDirSuffix
	}
	if slices.Contains(c.passedOver, "data-dir") {
		formerData = c.Name + dataDirSuffix
	}
	if slices.Contains(c.passedOver, "wal-dir") && !isDirectory(c.WALDir) && (isDirectory(c.DataDir) || isDirectory(formerData)) {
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
