package promised

import (
	"encoding/json"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// run runs a program and returns its standard output.
func run(t *testing.T, program string, args ...string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), program, args...).Output()
	require.NoError(t, err, "%s %s", program, strings.Join(args, " "))
	return string(out)
}

// addKvctlCommands adds kvctl's commands and flags, which it finds through shell completion.
func (b surface) addKvctlCommands(t *testing.T, kvctl string) {
	t.Helper()
	for _, match := range regexp.MustCompile(`(?m)^ +(?:(-\w), )?(--[\w-]+)`).FindAllStringSubmatch(run(t, kvctl, "options"), -1) {
		b.add("command", "kvctl "+match[2])
		if match[1] != "" {
			b.add("command", "kvctl "+match[1])
		}
	}
	b.addSubcommands(t, kvctl, nil)
}

func (b surface) addSubcommands(t *testing.T, kvctl string, command []string) {
	t.Helper()
	for _, typed := range []string{"", "-"} {
		for line := range strings.Lines(run(t, kvctl, append(append([]string{"__complete"}, command...), typed)...)) {
			word, _, described := strings.Cut(strings.TrimSpace(line), "\t")
			if !described || len(command) > 0 && command[0] == "help" {
				continue
			}
			full := append(command[:len(command):len(command)], word)
			b.add("command", "kvctl "+strings.Join(full, " "))
			if !strings.HasPrefix(word, "-") {
				b.addSubcommands(t, kvctl, full)
			}
		}
	}
}

var (
	subcommand = regexp.MustCompile(`(?m)^  kvd ([a-z]+)`)
	flagName   = regexp.MustCompile(`--[a-z][a-z0-9-]*[a-z0-9]`)
	settingRow = regexp.MustCompile(`(?m)^  --([a-z0-9-]+) '`)
)

// addKvdSettings adds a member's settings, and kvd's subcommands with their flags. Each setting is
// at once a flag, an environment variable and a key of the configuration file.
func (b surface) addKvdSettings(t *testing.T, kvd string) {
	t.Helper()
	fullHelp := func(command ...string) string {
		help := run(t, kvd, append(command, "--help")...)
		if strings.Contains(help, "--help-all") {
			return run(t, kvd, append(command, "--help-all")...)
		}
		return help
	}
	help := fullHelp()
	for _, match := range settingRow.FindAllStringSubmatch(help, -1) {
		b.add("setting", match[1])
	}
	usage, _, _ := strings.Cut(help, "\nMember:\n")
	for _, flag := range flagName.FindAllString(usage, -1) {
		b.add("command", "kvd "+flag)
	}
	for _, match := range subcommand.FindAllStringSubmatch(usage, -1) {
		b.add("command", "kvd "+match[1])
		for _, flag := range flagName.FindAllString(fullHelp(match[1]), -1) {
			b.add("command", "kvd "+match[1]+" "+flag)
		}
		if match[1] != "check" {
			continue
		}
		var report struct {
			Settings []struct{ Name string }
		}
		// Ignore the exit code, which only says whether the configuration is valid.
		out, _ := exec.CommandContext(t.Context(), kvd, "check", "-w", "json").Output()
		require.NoError(t, json.Unmarshal(out, &report))
		require.NotEmpty(t, report.Settings)
		for _, setting := range report.Settings {
			b.add("setting", setting.Name)
		}
	}
}
