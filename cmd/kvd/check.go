package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"

	"github.com/dustin/go-humanize"

	"github.com/kvd-io/kvd/config"
)

const (
	checkCommand = "check"
	dryRunFlag   = "dry-run"
)

// checkOptions holds the options of a configuration check.
type checkOptions struct {
	// dryRun is --dry-run, which requests a check without the check subcommand.
	dryRun, all bool
	format      string
}

func (c *checkOptions) flags(set *flag.FlagSet) {
	set.BoolVar(&c.dryRun, dryRunFlag, false, "")
	set.BoolVar(&c.all, "all", false, "")
	set.StringVar(&c.format, "w", "text", "")
	set.StringVar(&c.format, "write-out", "text", "")
}

// requestsCheck reports whether a command line requests a configuration check instead of a start.
func requestsCheck(args []string) bool {
	if len(args) > 0 && args[0] == checkCommand {
		return true
	}
	if !slices.ContainsFunc(args, func(arg string) bool { return strings.HasPrefix(strings.TrimLeft(arg, "-"), dryRunFlag) }) {
		return false
	}
	// An argument that looks like --dry-run may be another flag's value, so parse the flags to find
	// out. Ignore errors here: the flags are parsed again later, and errors are reported then.
	var c checkOptions
	_, _ = config.Inspect(args, nil, c.flags)
	return c.dryRun
}

// runCheck prints a summary of a configuration and its problems. It changes nothing.
func runCheck(p *invocation) int {
	args := p.args
	if len(args) > 0 && args[0] == checkCommand {
		if args = args[1:]; len(args) > 0 && !strings.HasPrefix(args[0], "-") {
			args = append([]string{"--config-file"}, args...)
		}
	}
	var c checkOptions
	invocation, err := config.Inspect(args, p.environ, c.flags)
	var usage *config.UsageError
	switch {
	case errors.As(err, &usage):
		fmt.Fprintf(p.stderr, "kvd: %s\n\n", oneLine(usage.Error()))
		return exitWith(exitUsage, config.WriteUsage(p.stderr))
	case c.format != "text" && c.format != "json":
		fmt.Fprintf(p.stderr, "kvd: unknown output format %q: -w takes text or json\n", c.format)
		return exitUsage
	case invocation != nil && invocation.Help:
		return exitWith(exitStopped, invocation.WriteHelp(p.stdout))
	case invocation != nil && invocation.Version:
		return exitWith(exitStopped, printVersion(p.stdout))
	}
	var report checkReport
	if invocation != nil && invocation.Config != nil {
		report.describe(invocation.Config)
	}
	report.addProblems(err)
	if invocation != nil && invocation.Config != nil {
		report.checkMachine(invocation.Config, err == nil)
	}
	report.OK = len(report.Problems) == 0
	report.Starts = report.OK
	write := report.text
	if c.format == "json" {
		write = report.json
	}
	if err := write(p.stdout, c.all); err != nil || !report.OK {
		return exitFailed
	}
	return exitStopped
}

// checkReport is the result of a check. Scripts use its JSON form, so fields may be added but never
// changed.
type checkReport struct {
	// OK is true if the check found no problems. Starts is true if a member would start, which is
	// the same.
	OK         bool   `json:"ok"`
	Starts     bool   `json:"starts"`
	ConfigFile string `json:"config_file,omitempty"`
	// Meaning is a human-readable summary of the configuration.
	Meaning  []checkTopic   `json:"meaning"`
	Problems []checkFinding `json:"problems"`
	Warnings []checkFinding `json:"warnings"`
	Settings []checkSetting `json:"settings"`
}

// checkTopic is one line of the human-readable summary of a configuration (checkReport.Meaning).
type checkTopic struct {
	Topic string `json:"topic"`
	Text  string `json:"text"`
}

// checkFinding is a problem or a warning.
type checkFinding struct {
	Setting string `json:"setting,omitempty"`
	File    string `json:"file,omitempty"`
	Line    int    `json:"line,omitempty"`
	Text    string `json:"text"`
}

// checkSetting is a setting with its value and the source of that value.
type checkSetting struct {
	Name  string `json:"name"`
	Value string `json:"value"`
	// From is the origin of the value: "default", "flag", "environment", "file" or "derived".
	// Source gives the details: the flag, the variable, the position in the file, or what the value
	// was derived from.
	From   string `json:"from"`
	Source string `json:"source,omitempty"`
	// Without, if not empty, explains why the setting has no effect.
	Without string `json:"without_effect,omitempty"`
}

// describe copies a configuration's settings and warnings into the report.
func (r *checkReport) describe(cfg *config.Config) {
	r.ConfigFile = cfg.File
	for _, s := range cfg.Settings() {
		setting := checkSetting{Name: s.Name, Value: s.Value, From: string(s.Source.Origin), Without: s.Without}
		if s.Source.Origin != config.FromDefault {
			setting.Source = s.Source.String()
		}
		r.Settings = append(r.Settings, setting)
	}
	for _, warning := range cfg.Warnings {
		r.Warnings = append(r.Warnings, checkFinding{Setting: warning.Flag, Text: warning.Reason})
	}
}

// addProblems adds err to the report's problems. A config.InvalidError is split into its individual
// problems.
func (r *checkReport) addProblems(err error) {
	if err == nil {
		return
	}
	for _, err := range problemsIn(err) {
		finding := checkFinding{Text: err.Error()}
		if problem, ok := errors.AsType[*config.Problem](err); ok {
			finding.File, finding.Line = problem.Source.File, problem.Source.Line
			if len(problem.Settings) > 0 {
				finding.Setting = problem.Settings[0]
			}
		}
		r.Problems = append(r.Problems, finding)
	}
}

func (r *checkReport) json(w io.Writer, _ bool) error {
	for _, list := range []*[]checkFinding{&r.Problems, &r.Warnings} {
		if *list == nil {
			*list = []checkFinding{}
		}
	}
	encoder := json.NewEncoder(w)
	encoder.SetIndent("", "  ")
	return encoder.Encode(r)
}

// text prints the settings, the summary and the findings. It omits defaults unless all is set.
func (r *checkReport) text(w io.Writer, all bool) error {
	var out strings.Builder
	table := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "SETTING\tVALUE\tFROM")
	defaults := 0
	for _, s := range r.Settings {
		if s.From == string(config.FromDefault) && !all {
			defaults++
			continue
		}
		value := oneLine(s.Value)
		if n, err := strconv.ParseUint(s.Value, 10, 64); err == nil && n >= 1<<10 && strings.HasSuffix(s.Name, "-bytes") {
			value += " (" + humanize.IBytes(n) + ")"
		}
		if s.Without != "" {
			value += " (no effect)"
		}
		fmt.Fprintf(table, "%s\t%s\t%s\n", s.Name, value, cmp.Or(oneLine(s.Source), s.From))
	}
	if err := table.Flush(); err != nil {
		return err
	}
	if defaults > 0 {
		fmt.Fprintf(&out, "The other %d settings have their default values; use --all to show them.\n", defaults)
	}
	if len(r.Meaning) > 0 {
		out.WriteByte('\n')
		for _, topic := range r.Meaning {
			fmt.Fprintf(table, "%s\t%s\n", topic.Topic, oneLine(topic.Text))
		}
		if err := table.Flush(); err != nil {
			return err
		}
	}
	out.WriteByte('\n')
	for _, warning := range r.Warnings {
		fmt.Fprintf(&out, "warning: %s\n", oneLine(warning.Setting+": "+warning.Text))
	}
	for _, problem := range r.Problems {
		fmt.Fprintf(&out, "problem: %s\n", oneLine(problem.Text))
	}
	if r.OK {
		out.WriteString("A member would start with this configuration.\n")
	} else {
		out.WriteString("No member would start with this configuration.\n")
	}
	_, err := io.WriteString(w, out.String())
	return err
}
