package sequencer

import (
	"strings"
)

// lines joins the output lines of a scenario command.
func lines(s []string) string {
	if len(s) == 0 {
		return "ok\n"
	}
	return strings.Join(s, "\n") + "\n"
}
