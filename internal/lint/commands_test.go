package lint

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// logs maps each Raft command message to its proto file, and to the package that documents it.
var logs = map[string]struct{ file, pkg string }{
	"ShardCommand":     {"proto/kvdpb/shard.proto", "shard/shardstate"},
	"PlacementCommand": {"proto/kvdpb/placement.proto", "placement/clusterstate"},
}

var (
	oneof = regexp.MustCompile(`(?s)oneof command \{(.*?)\}`)
	// alternative matches the name of one command.
	alternative = regexp.MustCompile(`(?m)^\s*\w+ (\w+) = \d+;`)
)

func TestEveryRaftCommandIsDocumented(t *testing.T) {
	top := root(t)
	for message, log := range logs {
		source, err := os.ReadFile(filepath.Join(top, log.file))
		require.NoError(t, err)
		_, body, found := strings.Cut(string(source), "message "+message+" {")
		require.True(t, found, message)
		commands := oneof.FindStringSubmatch(body)
		require.NotNil(t, commands, message)
		doc, err := os.ReadFile(filepath.Join(top, log.pkg, "doc.go"))
		require.NoError(t, err)
		names := alternative.FindAllStringSubmatch(commands[1], -1)
		require.NotEmpty(t, names, message)
		for _, match := range names {
			name := strings.ReplaceAll(match[1], "_", "")
			if !regexp.MustCompile(`(?im)^//\t` + name + ` `).Match(doc) {
				t.Errorf("%s/doc.go: the table of commands lacks %s", log.pkg, match[1])
			}
		}
	}
}
