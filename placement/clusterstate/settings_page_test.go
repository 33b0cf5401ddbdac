package clusterstate

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"sort"
	"strconv"
	"strings"
	"testing"

	"github.com/dustin/go-humanize"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

var update = flag.Bool("update", false, "rewrite docs/cluster-settings.md")

// settingsHead is the page's introduction. It uses single quotes in place of backquotes.
const settingsHead = `# Cluster settings

[Manual index](README.md)

Cluster settings apply to all members and take effect without a restart. List them with 'kvctl cluster settings', and
change them with 'kvctl cluster settings set NAME VALUE' or 'kvctl cluster settings reset NAME'.
[Scale and capacity](scaling.md#tune-or-stop-the-scheduler) explains most of them. Flags are in [Member configuration](configuration.md).

The default 'auto' [differs from every other value](scaling.md#defaults-that-are-auto). With '-w json', such a setting has '"auto": true'
until you set it, and 'value' and 'default' hold the closest fixed value.

'make generate' writes this page from the table in 'placement/clusterstate/settings.go'.

| Setting | Default | Values | Description |
---|---|---|---|
`

// settingsPage renders docs/cluster-settings.md.
func settingsPage() string {
	var out strings.Builder
	out.WriteString(strings.ReplaceAll(settingsHead, "'", "`"))
	for _, s := range settings {
		value := s.shown(&kvdpb.ClusterSettings{}).Default
		accepted := acceptedValues(s, value)
		if s.auto {
			value, accepted = Auto, Auto+", "+accepted
		}
		fmt.Fprintf(&out, "| `%s` | %s | %s | %s |\n", s.name, value, accepted,
			strings.ToUpper(s.description[:1])+strings.ReplaceAll(s.description[1:], "|", `\|`))
	}
	return out.String()
}

// acceptedValues describes what a setting accepts. It finds a number's bounds by trying values, so
// the page shows what the code enforces.
func acceptedValues(s setting, standard string) string {
	if standard == "on" || standard == "off" {
		return "on, off"
	}
	start, err := humanize.ParseBytes(standard)
	if err != nil {
		return "text"
	}
	shown := func(n uint64) string {
		_, changed, _ := ChangeSetting(&kvdpb.ClusterSettings{}, s.name, strconv.FormatUint(n, 10), false)
		return changed.Value // empty if the value is rejected
	}
	low := sort.Search(int(start), func(n int) bool { return shown(uint64(n)) != "" })
	above := sort.Search(1<<52, func(n int) bool { return shown(start+uint64(n)) == "" })
	return shown(uint64(low)) + " to " + shown(start+uint64(above)-1)
}

func TestSettingsPage(t *testing.T) {
	path := filepath.Join("..", "..", "docs", "cluster-settings.md")
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(settingsPage()), 0o644))
	}
	written, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, settingsPage(), string(written), "run make generate")
}
