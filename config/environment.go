package config

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// prefixes lists the prefixes of environment variables, in order of precedence.
var prefixes = []string{"KVD_", "ETCD_"}

// unflagged lists known variables that have one of the prefixes but no corresponding flag.
var unflagged = []string{"ETCD_UNSUPPORTED_ARCH"}

// environment maps the full names of the non-empty KVD_* and ETCD_* variables to their values.
type environment map[string]string

func readEnvironment(environ []string) environment {
	found := make(environment)
	for _, entry := range environ {
		name, value, ok := strings.Cut(entry, "=")
		value = strings.TrimSuffix(value, "\r") // from an environment file with CRLF line endings
		if !ok || value == "" || slices.Contains(unflagged, name) {
			continue
		}
		for _, prefix := range prefixes {
			if strings.HasPrefix(name, prefix) {
				found[name] = value
			}
		}
	}
	return found
}

// variable returns the name of the environment variable that sets a flag.
func variable(prefix, flag string) string {
	return prefix + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}

// get returns the value for a flag, or "" if it is not set.
func (e environment) get(flag string) string {
	for _, prefix := range prefixes {
		if value := e[variable(prefix, flag)]; value != "" {
			return value
		}
	}
	return ""
}

// unknown reports an environment variable that matches no flag. That is normally a warning, because
// etcd clients have their own ETCD_* variables. A misspelled security setting is an error, as it is
// in the configuration file.
func (e environment) unknown(cfg *Config, table []option, name string, wrong *problems) {
	reason := "unrecognized environment variable"
	flags := named(table)
	for _, prefix := range prefixes {
		bare, ok := strings.CutPrefix(name, prefix)
		if !ok {
			continue
		}
		meant := cmp.Or(
			misspelled(bare, guards(flags)), misspelled(bare, slices.Values([]string{configFileFlag})), certAuthMeant(cfg, bare, e[name]))
		if meant != "" {
			wrong.addf("unrecognized environment variable %s: did you mean %s?", name, variable(prefix, meant))
			return
		}
		if flag := directoryMeant(bare); flag != "" {
			cfg.suspect(flag, Source{Origin: FromVariable, Name: name},
				"unrecognized environment variable %s: did you mean %s?", name, variable(prefix, flag))
		}
		if near, meant := nearest(bare, maps.Keys(flags)); meant && !flags[near].fileOnly {
			reason += ": did you mean " + variable(prefix, near) + "?"
		}
		break
	}
	cfg.warn(name, reason)
}

// shortCertAuth matches the variables of client-cert-auth and peer-client-cert-auth with a word
// left out.
var shortCertAuth = regexp.MustCompile(`^(PEER_)?(CLIENT|CERT)_AUTH$`)

// certAuthMeant returns the setting that an unknown variable tries to turn on, or "". A wrapper
// script may have such a variable of its own, but then it also passes the setting.
func certAuthMeant(cfg *Config, name, value string) string {
	flag := "client-cert-auth"
	if strings.HasPrefix(name, "PEER_") {
		flag = "peer-" + flag
	}
	var on bool
	if !shortCertAuth.MatchString(name) || boolean(&on).Set(value) != nil || !on || cfg.Explicit(flag) {
		return ""
	}
	return flag
}

// quotesHint returns a hint if value is enclosed in quotes, and otherwise "". A shell strips
// quotes, but docker --env-file and process supervisors keep them.
func quotesHint(value string) string {
	if last := len(value) - 1; last > 0 && value[0] == value[last] && (value[0] == '"' || value[0] == '\'') {
		return "the quotes are part of the value: set the variable without them"
	}
	return ""
}

// apply sets flags from their environment variables. A variable for a flag that is also on the
// command line is an error, because the intent is ambiguous. A variable that matches no flag is a
// warning.
func (e environment) apply(cfg *Config, table []option, wrong *problems) {
	left := maps.Clone(e)
	for i := range table {
		option := &table[i]
		if option.fileOnly {
			continue
		}
		var used string
		for _, prefix := range prefixes {
			name := variable(prefix, option.name)
			value, ok := left[name]
			if !ok {
				continue
			}
			delete(left, name)
			switch {
			case used != "":
				if value != e[used] {
					wrong.addf("environment variables %s and %s contradict each other", used, name)
				}
				continue
			case cfg.Explicit(option.name):
				wrong.addf("conflicting environment variable %q is shadowed by corresponding "+
					"command-line flag (either unset environment variable or disable flag)", name)
				continue
			}
			used = name
			if err := option.value.Set(value); err != nil {
				wrong.about(option.name).addf("invalid value %q for %s: %w%s", value, name, err, strings.TrimSuffix(": "+quotesHint(value), ": "))
			} else if reason := quotesHint(value); reason != "" {
				cfg.warn(name, reason)
			}
		}
		if used != "" {
			cfg.from(option.name, Source{Origin: FromVariable, Name: used, text: e[used]})
		}
	}
	for _, name := range slices.Sorted(maps.Keys(left)) {
		e.unknown(cfg, table, name, wrong)
	}
}
