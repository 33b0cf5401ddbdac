package config

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/kvd-io/kvd/internal/textutil"
)

// maxFileBytes is the maximum size of a configuration file.
const maxFileBytes = 1 << 20

const socketOptions = "socket-options"

// nested maps the keys in each nested section of etcd's configuration file to the equivalent flags.
var nested = map[string]map[string]string{
	"client-transport-security": {
		"cert-file":                    "cert-file",
		"key-file":                     "key-file",
		"client-cert-file":             "client-cert-file",
		"client-key-file":              "client-key-file",
		"client-cert-auth":             "client-cert-auth",
		"crl-file":                     "client-crl-file",
		"trusted-ca-file":              "trusted-ca-file",
		"auto-tls":                     "auto-tls",
		"allowed-cn":                   "client-cert-allowed-cn",
		"allowed-hostname":             "client-cert-allowed-hostname",
		"skip-client-san-verification": "client-skip-client-san-verification",
	},
	"peer-transport-security": {
		"cert-file":                    "peer-cert-file",
		"key-file":                     "peer-key-file",
		"client-cert-file":             "peer-client-cert-file",
		"client-key-file":              "peer-client-key-file",
		"client-cert-auth":             "peer-client-cert-auth",
		"crl-file":                     "peer-crl-file",
		"trusted-ca-file":              "peer-trusted-ca-file",
		"auto-tls":                     "peer-auto-tls",
		"allowed-cn":                   "peer-cert-allowed-cn",
		"allowed-hostname":             "peer-cert-allowed-hostname",
		"skip-client-san-verification": "peer-skip-client-san-verification",
	},
	socketOptions: {
		"reuse-port":    "socket-reuse-port",
		"reuse-address": "socket-reuse-address",
	},
}

// FromFile reads a configuration file, which may be for another machine: unlike Parse, it does not
// look at the data directory. The error is an *InvalidError.
func FromFile(path string) (*Config, error) {
	cfg, wrong := readFile(path)
	if cfg == nil {
		return nil, wrong.err()
	}
	if _, err := finish(&Invocation{}, cfg, wrong); err != nil {
		return nil, err
	}
	return cfg, nil
}

// readFile parses a configuration file as far as it can. The Config is nil if it is unreadable.
func readFile(path string) (*Config, problems) {
	content, err := readBounded(path)
	if err != nil {
		return nil, problems{&Problem{Err: fmt.Errorf("reading the configuration file: %w", err)}}
	}
	cfg, wrong := fromYAML(path, content)
	cfg.File = path
	return cfg, wrong
}

func readBounded(path string) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if info.Size() > maxFileBytes {
		return nil, fmt.Errorf("%s is %d bytes; the maximum size of a configuration file is %d bytes", path, info.Size(), maxFileBytes)
	}
	return os.ReadFile(path)
}

// fromYAML parses a configuration file: top-level keys named like the flags, and etcd's nested
// tables. Keys may have any case, as in etcd, and any separator between words. Unknown keys are
// ignored with a warning, as in etcd, unless they look like access control settings.
func fromYAML(path string, content []byte) (*Config, problems) {
	cfg := Default()
	f := &file{path: path, cfg: cfg, table: named(cfg.options()), written: make(map[string]entry)}
	var root yaml.Node
	if err := yaml.Unmarshal(content, &root); err != nil {
		line, cause := diagnoseNonYAML(content)
		f.problem(line, nil, "parsing the configuration file: %w", cmp.Or(cause, err))
		return cfg, f.wrong
	}
	entries, err := f.entries("", &root, f.topKeys())
	if err != nil {
		err = errors.New("it is not a YAML mapping of keys to values")
		if _, cause := diagnoseNonYAML(content); cause != nil {
			err = fmt.Errorf("%w: %w", err, cause)
		}
		f.problem(0, nil, "parsing the configuration file: %w", err)
		return cfg, f.wrong
	}
	for _, e := range entries {
		switch _, table := nested[e.name]; {
		case table:
			f.section(e)
		case e.name == "discovery-config":
			f.problem(e.line, []string{"discovery"}, "discovery-config: %s: use initial-cluster or discovery-srv", noDiscovery)
		case f.table[e.name] != nil:
			f.assign(e, e.name)
		default:
			f.unknown(e, usesAnchor(&root, e.anchor))
		}
	}
	f.laterDocuments(content)
	return cfg, f.wrong
}

// diagnoseNonYAML diagnoses common reasons why a file is not a YAML mapping. cause is nil if none
// applies.
func diagnoseNonYAML(content []byte) (line int, cause error) {
	if at := variableLine.FindIndex(content); at != nil {
		return 1 + bytes.Count(content[:at[0]], []byte("\n")), errors.New("this is a file of environment variables: " +
			`write "name: m1" instead of ETCD_NAME=m1, or load the file with the shell or systemd (EnvironmentFile=)`)
	}
	return textutil.YAMLMistake(content)
}

// variableLine matches a line of an environment file, such as NAME=value.
var variableLine = regexp.MustCompile(`(?m)^(export )?(ETCD|KVD)_[A-Z_]+=`)

// file is a configuration file that is being read.
type file struct {
	path  string
	cfg   *Config
	table map[string]*option
	// written maps each flag to the entry that has set it.
	written map[string]entry
	wrong   problems
}

// problem records an error about the given settings at a line. Line 0 stands for the whole file.
func (f *file) problem(line int, settings []string, format string, args ...any) {
	f.wrong.add(&Problem{Settings: settings, Source: f.at(line), Err: fmt.Errorf(format, args...)})
}

func (f *file) at(line int) Source { return Source{Origin: FromFileKey, File: f.path, Line: line} }

// entry is a key in the file and its value.
type entry struct {
	// name is the key's canonical spelling. path is the spelling in the file, prefixed with its
	// section.
	name, path string
	line       int
	content    *yaml.Node
	// anchor is the name of the YAML anchor that the value defines, if any.
	anchor string
	// respelled is set if the key uses nonstandard word separators, such as data_dir for data-dir.
	// Earlier releases ignored such keys.
	respelled bool
}

// entries returns the entries of a YAML mapping, sorted by name, or an error if node is not a
// mapping. The parameter known lists the valid key names.
//
// If a key appears in two spellings, the spelling closer to the canonical one wins, as in etcd. For
// a security setting, two spellings are recorded as a configuration error instead.
func (f *file) entries(table string, node *yaml.Node, known iter.Seq[string]) ([]entry, error) {
	lines := f.lines(table, node)
	if lines == nil {
		return nil, nil // f.lines has already recorded the error
	}
	var content map[string]yaml.Node
	if err := node.Decode(&content); err != nil {
		return nil, err
	}
	names := make(map[string]string)
	for name := range known {
		names[plain(name)] = name
	}
	found := make(map[string]entry, len(content))
	for _, key := range slices.Sorted(maps.Keys(content)) { // lowercase keys sort last and take precedence
		node := content[key]
		line := lines[key]
		if line == 0 { // the key was merged in from another YAML mapping
			line = node.Line
		}
		e := entry{name: strings.ToLower(strings.TrimSpace(key)), path: table + key, line: line, content: resolved(&node), anchor: node.Anchor}
		if name := names[plain(key)]; name != "" {
			e.respelled = name != e.name
			e.name = name
		}
		if other, twice := found[e.name]; twice && !sameScalar(e.content, other.content) {
			if e.respelled && !other.respelled {
				e, other = other, e
			}
			if option := f.table[f.flag(table, e.name)]; option != nil && option.guards() || nested[e.name] != nil {
				f.problem(e.line, nil, "%s and %s are the same key", other.path, e.path)
				continue
			}
			f.cfg.warn(other.path, fmt.Sprintf("has no effect: it is the same key as %s in line %d of the configuration file", e.path, e.line))
		}
		found[e.name] = e
	}
	return slices.SortedFunc(maps.Values(found), func(a, b entry) int { return strings.Compare(a.name, b.name) }), nil
}

// flag returns the name of the flag that a key in the given section sets.
func (f *file) flag(table, key string) string {
	if section := nested[strings.ToLower(strings.TrimSuffix(table, "."))]; section != nil {
		return section[key]
	}
	return key
}

// sameScalar reports whether a and b are scalars with the same text.
func sameScalar(a, b *yaml.Node) bool {
	return a.Kind == yaml.ScalarNode && b.Kind == yaml.ScalarNode && a.Value == b.Value
}

// lines returns the line number of each key in a mapping. If a key is duplicated, it records a
// problem and returns nil.
func (f *file) lines(table string, node *yaml.Node) map[string]int {
	for node.Kind == yaml.DocumentNode && len(node.Content) > 0 {
		node = node.Content[0]
	}
	lines := make(map[string]int)
	if node = resolved(node); node.Kind != yaml.MappingNode {
		return lines
	}
	for i := 0; i < len(node.Content); i += 2 {
		key := node.Content[i]
		if before := lines[key.Value]; before > 0 && key.Kind == yaml.ScalarNode && key.ShortTag() != "!!merge" {
			f.problem(key.Line, nil, "%s is already defined in line %d", table+key.Value, before)
			return nil
		}
		lines[key.Value] = key.Line
	}
	return lines
}

// section reads one nested section of etcd's configuration file, such as client-transport-security.
func (f *file) section(table entry) {
	if empty(table.content) {
		return
	}
	known := nested[table.name]
	entries, err := f.entries(table.path+".", table.content, maps.Keys(known))
	if err != nil {
		f.problem(table.line, nil, "invalid %s: expected a mapping of keys to values", table.path)
		return
	}
	for _, e := range entries {
		if flag, ok := known[e.name]; ok {
			f.assign(e, flag)
			continue
		}
		if slices.Contains(slices.Collect(maps.Values(known)), e.name) { // such as peer-cert-file in the peers' section
			f.assign(e, e.name)
			continue
		}
		near, _ := nearest(e.name, maps.Keys(known))
		// Old configurations of etcd name the CA twice, once with the obsolete key ca-file.
		redundant := e.name == "ca-file" && slices.ContainsFunc(entries, func(other entry) bool {
			return other.name == "trusted-ca-file" && sameScalar(e.content, other.content)
		})
		secure := table.name != socketOptions || f.controlsAccess(e.name)
		f.ignore(e, ": did you mean "+near+"?", secure && !redundant)
	}
}

// unknown reports an unknown top-level key. It does not check an extension field, or a key whose
// value is reused through an alias, unless that key is a typo of a setting.
func (f *file) unknown(e entry, reused bool) {
	if strings.HasPrefix(e.name, "x-") || reused && misspelled(e.name, f.topKeys()) == "" {
		f.cfg.warn(e.path, fmt.Sprintf("unknown key in line %d of the configuration file", e.line))
		return
	}
	secure := f.controlsAccess(e.path)
	hint := ""
	if setting := clusterSetting(e.name); setting != "" {
		hint = ", which is a setting of the whole cluster: use kvctl cluster settings set " + setting + " VALUE"
	} else if meant := misspelled(e.name, guards(f.table)); meant != "" {
		hint = ": did you mean " + meant + "?"
	} else if near, meant := nearest(strings.TrimPrefix(e.name, "experimental-"), f.topKeys()); meant {
		hint = ": did you mean " + near + "?"
	} else if secure {
		hint = ", which looks like a security setting: did you mean " + related(e.name, guards(f.table)) + "?"
	}
	f.ignore(e, hint, secure)
}

// ignore reports an unknown key: as an error if it has a value and looks like an access control
// setting (secure), and otherwise as a warning.
func (f *file) ignore(e entry, hint string, secure bool) {
	if secure && !empty(e.content) {
		f.problem(e.line, nil, "unknown key %s%s", e.path, hint)
		return
	}
	f.cfg.warn(e.path, fmt.Sprintf("unknown key in line %d of the configuration file%s", e.line, hint))
	if flag := directoryOf(e.name, e.content); flag != "" {
		f.cfg.suspect(flag, f.at(e.line), "unknown key %s: did you mean %s?", e.path, flag)
	}
	f.checkIgnored(e.content, "it is indented under "+e.path)
}

// checkIgnored looks for settings that must not be ignored in a part of the file that is not read,
// for the given reason.
func (f *file) checkIgnored(node *yaml.Node, reason string) {
	for i, child := range node.Content {
		if node.Kind != yaml.MappingNode || i%2 == 1 {
			f.checkIgnored(child, reason)
			continue
		}
		key, value := child, node.Content[i+1]
		if f.controlsAccess(key.Value) && !empty(value) {
			f.problem(key.Line, nil, "%s has no effect: %s", key.Value, reason)
		} else if flag := directoryOf(key.Value, value); flag != "" {
			f.cfg.suspect(flag, f.at(key.Line), "%s has no effect: %s", key.Value, reason)
		}
	}
}

// directoryOf returns the directory setting that an ignored key was probably meant to be, or "".
func directoryOf(key string, value *yaml.Node) string {
	switch {
	case empty(value) || value.Kind == yaml.MappingNode:
		return ""
	case vagueDataDir.MatchString(plain(key)):
		return "data-dir"
	}
	return directoryMeant(key)
}

// secureWords are words that suggest a security setting.
var secureWords = wordsOf("acl allowed allowlist auth authentication authorization ca cacert cert certificate crl mtls " +
	"password rbac security ssl tls token whitelist")

// wordStart matches the start of a word within a camelCase key.
var wordStart = regexp.MustCompile(`([a-z])([A-Z])`)

// joinedWord matches the words that are often joined to one of secureWords, as in cafile.
var joinedWord = regexp.MustCompile(`(?i)client|peer|server|trusted|root|enable|require|file|path|bundle|config`)

// controlsAccess reports whether a key is, or looks like, an access control setting.
func (f *file) controlsAccess(key string) bool {
	words := wordsOf(joinedWord.ReplaceAllString(wordStart.ReplaceAllString(key, "$1-$2"), "-$0-"))
	if slices.ContainsFunc(words, func(word string) bool { return slices.Contains(secureWords, word) }) {
		return true
	}
	near, meant := nearest(key, f.topKeys())
	if meant && (strings.HasSuffix(near, "-security") || f.table[near] != nil && f.table[near].guards()) {
		return true
	}
	return misspelled(key, guards(f.table)) != ""
}

// guards returns the names of the settings in table that control access.
func guards(table map[string]*option) iter.Seq[string] {
	return func(yield func(string) bool) {
		for name, option := range table {
			if option.guards() && !yield(name) {
				return
			}
		}
	}
}

// topKeys returns the valid top-level keys.
func (f *file) topKeys() iter.Seq[string] {
	return func(yield func(string) bool) {
		for name := range f.table {
			if !yield(name) {
				return
			}
		}
		for name := range nested {
			if !yield(name) {
				return
			}
		}
	}
}

// assign sets a flag to its value in the file. "key:" without a value keeps the default.
func (f *file) assign(e entry, flag string) {
	if empty(e.content) {
		return
	}
	option := f.table[flag]
	text, err := written(e.content, option.value.kind)
	if flag == "data-dir" && err == nil && text == "" {
		f.cfg.suspectEmpty(f.at(e.line), e.path)
	}
	if err != nil && option.group == groupOlder { // earlier releases ignored these keys
		f.cfg.warn(e.path, fmt.Sprintf("the value in line %d of the configuration file has no effect: %v", e.line, err))
		f.checkIgnored(e.content, "it is indented under "+e.path)
		return
	}
	if err != nil {
		f.problem(e.line, []string{flag}, "invalid value for %s: %w", e.path, err)
		return
	}
	if leadingZero.MatchString(e.content.Value) {
		text = e.content.Value // YAML has read it as an octal number, which Set must reject
	}
	if err := option.value.Set(text); err != nil {
		f.problem(e.line, []string{flag}, "invalid value %q for %s: %w", shown(e.content, text), e.path, err)
		return
	}
	if e.respelled && option.group == groupUnsafe && option.value.String() == "true" {
		f.problem(e.line, []string{flag}, "%s is unsafe, and etcd ignores this spelling: write %s, or remove the key", e.path, flag)
	}
	if other, twice := f.written[flag]; twice {
		if before, err := written(other.content, option.value.kind); err == nil && before == text {
		} else if option.guards() {
			f.problem(e.line, []string{flag}, "%s in line %d and %s contradict each other", other.path, other.line, e.path)
		} else {
			f.cfg.warn(other.path, fmt.Sprintf("has no effect: %s in line %d of the configuration file overrides it", e.path, e.line))
		}
	}
	f.written[flag] = e
	f.cfg.from(flag, Source{Origin: FromFileKey, Name: e.path, File: f.path, Line: e.line, text: text})
	if former := formerly(e.content, text); former != text {
		f.cfg.readFormerly(flag, former)
	}
	if e.respelled {
		f.cfg.ignoredFormerly(flag)
	}
	if option.value.kind == kindDuration && e.content.ShortTag() == "!!int" && strings.HasSuffix(text, "ns") && len(text) < len("1000000ns") && text != "0ns" {
		f.cfg.warn(e.path, fmt.Sprintf("%s in line %d of the configuration file is read as nanoseconds: add a unit, such as %ss",
			e.content.Value, e.line, e.content.Value))
	}
}

// shown returns a value as it is written in the file, for error messages.
func shown(node *yaml.Node, text string) string {
	if node.Kind == yaml.ScalarNode && node.ShortTag() != "!!binary" {
		return node.Value
	}
	return text
}

// laterDocuments checks the YAML documents after the first, which kvd ignores as etcd does.
func (f *file) laterDocuments(content []byte) {
	const reason = "only the first YAML document of the configuration file is read, so remove the --- or ... line above it"
	decoder := yaml.NewDecoder(bytes.NewReader(content))
	for number := 1; ; number++ {
		var document yaml.Node
		switch err := decoder.Decode(&document); {
		case errors.Is(err, io.EOF):
			return
		case err != nil:
			f.problem(0, nil, "YAML document %d is invalid (%w): %s", number, err, reason)
			return
		}
		if number == 1 || len(document.Content) == 0 || empty(document.Content[0]) {
			continue
		}
		body := document.Content[0]
		f.cfg.warn(fmt.Sprintf("YAML document %d in line %d", number, body.Line), "has no effect: "+reason)
		f.checkIgnored(body, reason)
	}
}
