package config

import (
	"fmt"
	"io"
	"strings"
)

const usage = `Usage:

  kvd [flags]
    Start a member. Without flags, start a single-member cluster on localhost.

  kvd demo
    Start a three-member demo cluster on this machine.

  kvd proxy --from URL --to URL
    Run a proxy that hides a migration from clients, who only notice a pause. See kvd proxy --help.

  kvd check [FILE] [flags] [-w json] [--all]
    Validate the flags, environment variables or configuration file without starting a member, and show where each
    value comes from. The exit code is 0 if there are no problems. Same as --dry-run.

  kvd --version
    Show the version.

  kvd -h | --help
    Show the flags.

  kvd --config-file PATH
    Read the configuration from a YAML file whose keys are the flag names. Other flags and environment variables
    are then ignored. Write durations with a unit, such as "10m"; a bare number is read as nanoseconds.

You can also set each flag with an environment variable, such as ETCD_NAME or KVD_NAME for --name.
`

// WriteHelp writes what --help shows: all flags by group, with their defaults.
func WriteHelp(w io.Writer) error {
	var help strings.Builder
	help.WriteString(usage)
	table := Default().options()
	for _, group := range groups {
		fmt.Fprintf(&help, "\n%s:\n", group)
		for i := range table {
			option := &table[i]
			if option.group != group || option.fileOnly {
				continue
			}
			fmt.Fprintf(&help, "  --%s '%s'\n    %s\n", option.name, option.defaultText(), option.usage)
			if option.without != "" {
				fmt.Fprintf(&help, "    No effect: %s.\n", option.without)
			}
		}
	}
	_, err := io.WriteString(w, help.String())
	return err
}

// WriteUsage writes the short help that follows a usage error.
func WriteUsage(w io.Writer) error {
	_, err := io.WriteString(w, usage)
	return err
}

func (o *option) defaultText() string {
	if o.shown != "" {
		return o.shown
	}
	return o.value.String()
}
