package firstday

import (
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/console"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

func jsonClientGuide(t *testing.T, g *guide) {
	g.needs("curl")
	g.needs("jq")
	g.commands("curl http:") // see openClusterGuides
	_, flags, _ := strings.Cut(g.run("--json-client"), "Connect with: ")
	g.sh.run(t, "kvctl put /apisix bar "+flags)
	require.Contains(t, g.run("authenticate"), `"YmFy"`)

	// The client survives a renewal, and further grants with or without the flag.
	g.sh.run(t, "kvctl cert renew prod; kvctl cert add-user prod apisix --read /shared/")
	g.run("--json-client")
	require.Contains(t, g.run("authenticate"), `"YmFy"`)

	g.sh.run(t, "kvctl user add known:secret; kvctl user add certified --no-password")
	require.NotContains(t, g.sh.run(t, "kvctl cert add-user prod known --json-client --read /known/"), "--password-file")
	g.sh.run(t, "kvctl --user known:secret get /known/")
	for command, want := range map[string]string{
		"kvctl get /other " + flags:                                      "permission denied",
		"kvctl cert add-user prod app --json-client --read /other":       "which the JSON gateway rejects",
		"kvctl cert add-user prod certified --json-client --read /other": "exists without a password",
	} {
		_, err := g.sh.try(t, command)
		require.ErrorContains(t, err, want)
	}
}

func consoleGuide(t *testing.T, g *guide, p *prepared) {
	require.Contains(t, listUsersInConsole(t, g.start("kvctl console")), `"root"`)
	g.sh.run(t, "kvctl cert add-user prod unknown; kvctl --tenant neighbor user add inside --no-password")
	for kvctl, want := range map[string]string{
		"kvctl --tenant neighbor ":    `"inside"`,
		p.as("prod", "app", "m1"):     "permission denied",
		p.as("prod", "unknown", "m1"): "user name is empty", // the console shows its login form
	} {
		require.Contains(t, listUsersInConsole(t, g.sh.start(t, "exec "+kvctl+"console")), want)
	}
}

// listUsersInConsole sends the request of the Users page to `kvctl console`, as a browser does.
func listUsersInConsole(t *testing.T, kvctl *job) string {
	t.Helper()
	kvctl.await(t, "Ctrl-C", 1)
	printed := regexp.MustCompile(`(http:\S+)/console/\n.* (\w+)\n`).FindStringSubmatch(kvctl.screen())
	req, err := http.NewRequestWithContext(testcluster.Context(t), http.MethodPost, printed[1]+"/v3/auth/user/list", strings.NewReader("{}"))
	require.NoError(t, err)
	req.Header.Set("Accept", "*/*")
	req.Header.Set(console.CodeHeader, printed[2])
	resp, err := http.DefaultClient.Do(req)
	require.NoError(t, err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	return string(body)
}
