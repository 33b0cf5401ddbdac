package config

import (
	"cmp"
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
    Show the common flags.

  kvd --help-all
    Show all flags, including those of etcd that have no effect.

  kvd --config-file PATH
    Read the configuration from a YAML file whose keys are the flag names. Other flags and environment variables
    are then ignored. Write durations with a unit, such as "10m"; a bare number is read as nanoseconds.

You can also set each flag with an environment variable, such as ETCD_NAME or KVD_NAME for --name.
`

// commonFlags lists what --help shows, by task.
var commonFlags = []struct{ heading, names string }{
	{"This member", "name data-dir listen-client-urls advertise-client-urls listen-peer-urls initial-advertise-peer-urls zone"},
	{"Start or join a cluster", "initial-cluster initial-cluster-token join"},
	{"Storage and reads", "auto-compaction-retention quota-backend-bytes read-mode"},
	{"TLS and authentication (kvctl cert init prepares these)",
		"cert-file key-file trusted-ca-file client-cert-auth peer-cert-file peer-key-file peer-trusted-ca-file peer-client-cert-auth auth-bootstrap"},
	{"Tenants", "tenant-domain tenant-ports"},
	{"Monitoring", "listen-metrics-urls log-level"},
}

// WriteHelp writes the help that the invocation asks for.
func (i *Invocation) WriteHelp(w io.Writer) error {
	if i.helpAll {
		return WriteHelp(w)
	}
	var help strings.Builder
	help.WriteString(usage)
	table := named(Default().options())
	for _, task := range commonFlags {
		fmt.Fprintf(&help, "\n%s:\n", task.heading)
		for name := range strings.FieldsSeq(task.names) {
			help.WriteString(table[name].help())
		}
	}
	help.WriteString("\nkvd also accepts etcd's other flags: see kvd --help-all. For settings of the whole cluster, see kvctl cluster settings.\n")
	_, err := io.WriteString(w, help.String())
	return err
}

// WriteHelp writes what --help-all shows: all flags by group, with their defaults.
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
			help.WriteString(option.help())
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

func (o *option) help() string {
	text := fmt.Sprintf("  --%s '%s'\n    %s\n", o.name, o.defaultText(), o.usage)
	if o.without != "" {
		text += fmt.Sprintf("    No effect: %s.\n", o.without)
	}
	return text
}

func (o *option) defaultText() string { return cmp.Or(o.shown, o.value.String()) }
