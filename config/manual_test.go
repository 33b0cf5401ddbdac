package config

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var manual = flag.String("manual", "", "write kvd's man page and shell completions to this directory")

const manualHead = `.TH KVD 8 "" "kvd" "kvd"
.SH NAME
kvd \- sharded key-value store with etcd's API
.SH SYNOPSIS
.B kvd
.RI [ command ]
.RI [ flags ]
.SH DESCRIPTION
.B kvd
runs one member of a cluster until it receives a signal to stop. It accepts etcd's flags, environment variables and
configuration file, and adds some flags of its own.
`

const manualOptions = `.SH OPTIONS
You can also set each flag with an environment variable, such as
.B ETCD_NAME
or
.B KVD_NAME
for
.BR \-\-name ,
or as a key in the YAML file given with
.BR \-\-config\-file .
With a configuration file, other flags and environment variables are ignored.
`

const manualTail = `.SH EXIT STATUS
.TP
.B 0
The member was stopped by a signal or removed from the cluster, or kvd showed the help or the version.
.TP
.B 1
The configuration is invalid, or the member failed to start, crashed, or timed out during shutdown. See the log.
.TP
.B 2
The command line is invalid.
.TP
.BI 128+ n
Terminated by a second signal
.IR n .
.SH SIGNALS
SIGTERM and SIGINT stop the member gracefully. A second signal stops it immediately.
.SH FILES
.TP
.I /etc/kvd/kvd.yaml
Configuration file of the service in the Debian and RPM packages.
.TP
.I /var/lib/kvd
Data directory of that service.
.SH SEE ALSO
.BR kvctl (1)
`

// roff escapes text for a man page, so that roff interprets neither backslashes nor control
// characters at the start of a line.
func roff(text string) string {
	text = strings.NewReplacer(`\`, `\e`, "-", `\-`).Replace(text)
	if strings.HasPrefix(text, ".") || strings.HasPrefix(text, "'") {
		text = `\&` + text
	}
	return text
}

// usageLine matches a line of the usage text: either a command line or its further indented
// description.
var usageLine = regexp.MustCompile(`(?m)^  (  )?(\S.*)$`)

// commands returns the subcommands that the usage text lists.
func commands() []string {
	var found []string
	for _, match := range regexp.MustCompile(`(?m)^  kvd ([a-z]+)`).FindAllStringSubmatch(usage, -1) {
		found = append(found, match[1])
	}
	return found
}

func manPage(table []option) string {
	var out strings.Builder
	out.WriteString(manualHead)
	for _, line := range usageLine.FindAllStringSubmatch(usage, -1) {
		if line[1] == "" {
			out.WriteString(".TP\n.B ")
		}
		out.WriteString(roff(line[2]) + "\n")
	}
	out.WriteString(manualOptions)
	for _, group := range groups {
		fmt.Fprintf(&out, ".SS %s\n", group)
		for _, o := range table {
			if o.group != group || o.fileOnly {
				continue
			}
			fmt.Fprintf(&out, ".TP\n.B %s\n%s\n", roff("--"+o.name), roff(o.usage))
			if o.without != "" {
				fmt.Fprintf(&out, "No effect: %s.\n", roff(o.without))
			} else if shown := o.defaultText(); shown != "" && shown != "false" {
				fmt.Fprintf(&out, "Default: %s\n", roff(shown))
			}
		}
	}
	out.WriteString(manualTail)
	return out.String()
}

// gist returns the first sentence of an option's help text, without shell metacharacters.
func gist(o *option) string {
	first, _, _ := strings.Cut(o.usage, ". ")
	return strings.NewReplacer(`'`, "", `"`, "", `\`, "", "[", "(", "]", ")", ":", ",", "`", "", "$", "").Replace(strings.TrimSuffix(first, "."))
}

// completions returns the shell completion scripts by file name. They complete flag names, and
// complete values as file names.
func completions(table []option) map[string]string {
	var names, zsh, fish strings.Builder
	fmt.Fprintf(&fish, "complete -c kvd -n __fish_is_first_arg -a '%s'\n", strings.Join(commands(), " "))
	for i := range table {
		o := &table[i]
		if o.fileOnly || o.without != "" {
			continue
		}
		names.WriteString(" --" + o.name)
		value, needed := "=:value:_files", " -r"
		if o.value.IsBoolFlag() {
			value, needed = "", ""
		}
		equals, argument, _ := strings.Cut(value, ":")
		if argument != "" {
			argument = ":" + argument
		}
		fmt.Fprintf(&zsh, " \\\n  '--%s%s[%s]%s'", o.name, equals, gist(o), argument)
		fmt.Fprintf(&fish, "complete -c kvd -l %s -d '%s'%s\n", o.name, gist(o), needed)
	}
	return map[string]string{
		"kvd.bash": `_kvd() {
  COMPREPLY=()
  if [[ $COMP_CWORD == 1 && ${COMP_WORDS[1]} != -* ]]; then
    COMPREPLY=($(compgen -W "` + strings.Join(commands(), " ") + `" -- "${COMP_WORDS[1]}"))
  elif [[ ${COMP_WORDS[COMP_CWORD]} == -* ]]; then
    COMPREPLY=($(compgen -W "` + names.String()[1:] + `" -- "${COMP_WORDS[COMP_CWORD]}"))
  fi
}
complete -o default -F _kvd kvd
`,
		"kvd.zsh":  "#compdef kvd\n_arguments '1:command:(" + strings.Join(commands(), " ") + ")'" + zsh.String() + "\n",
		"kvd.fish": fish.String(),
	}
}

// The man page and the completion scripts list every flag, and the shells can parse the scripts.
func TestManual(t *testing.T) {
	table := append([]option{
		{name: "help", group: groupMember, value: boolean(new(bool)), usage: "Show the common flags."},
		{name: "help-all", group: groupMember, value: boolean(new(bool)), usage: "Show all flags."},
		{name: "version", group: groupMember, value: boolean(new(bool)), usage: "Show the version."},
		{name: configFileFlag, group: groupMember, value: text(new(string)), usage: "Path to the configuration file."},
	}, Default().options()...)
	dir := *manual
	if dir == "" {
		dir = t.TempDir()
	}
	write := func(name, text string) {
		path := filepath.Join(dir, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		require.NoError(t, os.WriteFile(path, []byte(text), 0o644))
	}
	page, scripts := manPage(table), completions(table)
	write("man/kvd.8", page)
	for name, script := range scripts {
		write("completions/"+name, script)
	}
	for _, o := range table {
		require.Equal(t, !o.fileOnly, strings.Contains(page, "\n.B "+roff("--"+o.name)+"\n"), o.name)
		for name, script := range scripts {
			require.Equal(t, !o.fileOnly && o.without == "", strings.Contains(strings.ReplaceAll(script, "-l ", "--"), "--"+o.name), "%s: %s", name, o.name)
		}
	}

	asked := `source "$1"; COMP_WORDS=(kvd "$2") COMP_CWORD=1; _kvd; echo "${COMPREPLY[@]}"`
	for begun, whole := range map[string]string{"--data-d": "--data-dir", "dem": "demo"} {
		completed, err := exec.Command("bash", "-euc", asked, "bash", filepath.Join(dir, "completions", "kvd.bash"), begun).CombinedOutput()
		require.NoError(t, err, "%s", completed)
		require.Equal(t, whole+"\n", string(completed))
	}
}

func TestManPageEscapesRoffControlCharacters(t *testing.T) {
	require.Equal(t, `\&.so it is`, roff(".so it is"))
	require.Equal(t, `\&'lease'`, roff("'lease'"))
	require.Equal(t, `\ex00 \-\-name`, roff(`\x00 --name`))
}
