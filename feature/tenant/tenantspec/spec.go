package tenantspec

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/prometheus/common/model"
	"go.yaml.in/yaml/v3"

	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Tenant is the definition of one tenant. Values are in canonical form, so that they can be
// compared. If a field is nil, applying the definition leaves that property unchanged.
type Tenant struct {
	Name string
	// Port says whether the tenant has its own port: a port number, "true" for any port, or "false"
	// for none.
	Port     *string
	ClientCA *string
	Open     *bool
	Limits   *kvdpb.TenantLimits
	// Settings holds the cluster settings that are set explicitly.
	Settings map[string]string
}

// DefaultLimits returns the limits of a new tenant.
func DefaultLimits() *kvdpb.TenantLimits {
	return &kvdpb.TenantLimits{Bytes: 8 << 30, Connections: 1000, Watches: 100_000, Shards: 64}
}

type limitField struct {
	name  string
	value *uint64
	// minBare is the smallest size that may be written without a unit. It is 0 for a count.
	minBare uint64
	isRate  bool
}

func limitFields(l *kvdpb.TenantLimits) []limitField {
	return []limitField{
		{name: "bytes", value: &l.Bytes, minBare: 64 << 10},
		{name: "requests", value: &l.Requests, isRate: true},
		{name: "writes", value: &l.Writes, isRate: true},
		{name: "traffic", value: &l.Traffic, minBare: 1000, isRate: true},
		{name: "connections", value: &l.Connections},
		{name: "watches", value: &l.Watches},
		{name: "shards", value: &l.Shards},
	}
}

// parse returns the value of the limit that text describes.
func (f limitField) parse(text string) (n uint64, err error) {
	number := text
	if f.isRate {
		number = strings.TrimSuffix(text, "/s")
	}
	switch {
	case wholeNumber.MatchString(number):
		n, err = strconv.ParseUint(number, 10, 64)
	case f.minBare == 0 || leadingZero.MatchString(text):
		err = fmt.Errorf("%.80q is not a whole number without separators or leading zeros", text)
	case f.isRate:
		n, err = textutil.ParseRate(text)
	default:
		n, err = textutil.ParseSize(text)
	}
	if n > 0 && n < f.minBare && !strings.ContainsFunc(number, unicode.IsLetter) {
		return 0, fmt.Errorf("%d is too small for a size without a unit: add one, as in %[1]dMiB, or write %[1]dB if you mean bytes", n)
	}
	return n, err
}

// String formats the limit without rounding, so that applying an exported definition changes
// nothing.
func (f limitField) String() string {
	for i, unit := range []string{"TiB", "GiB", "MiB", "KiB"} {
		if size := uint64(1) << (40 - 10*i); f.minBare != 0 && *f.value != 0 && *f.value%size == 0 {
			return fmt.Sprint(*f.value/size, unit)
		}
	}
	if *f.value > 0 && *f.value < f.minBare {
		return fmt.Sprint(*f.value, "B")
	}
	return fmt.Sprint(*f.value)
}

// Managed reports whether a tenant's definition may contain the given cluster setting. Among the
// excluded settings are all backup settings. If a definition could contain those, a new, empty
// tenant that is created from it would write into the backup of the original tenant.
func Managed(setting string) bool {
	return setting != "replicas" && setting != "repair" && setting != "raise-level" && !strings.HasPrefix(setting, "backup-")
}

// FromStatus returns the definition of an existing tenant, without its settings.
func FromStatus(s *kvdpb.TenantStatus) *Tenant {
	port := strconv.FormatBool(s.Tenant.Port != 0)
	if s.PortNumber != 0 {
		port = fmt.Sprint(s.PortNumber)
	}
	t := &Tenant{Name: s.Tenant.Name, Port: &port, ClientCA: new(string(s.Tenant.ClientCa)), Open: new(s.Tenant.Open), Limits: s.Tenant.Limits}
	if t.Limits == nil {
		t.Limits = &kvdpb.TenantLimits{}
	}
	return t
}

// PortNumber returns the port number that the tenant's definition asks for. It returns 0 if the
// definition names no specific port.
func (t *Tenant) PortNumber() uint32 {
	if t.Port == nil {
		return 0
	}
	n, _ := strconv.ParseUint(*t.Port, 10, 16)
	return uint32(n)
}

// Request converts the definition's fields to the form of a TenantAdmin request. It omits nil
// fields and the cluster settings.
func (t *Tenant) Request() *kvdpb.TenantSettings {
	s := &kvdpb.TenantSettings{Open: t.Open}
	if t.Port != nil {
		s.Port = new(*t.Port != "false")
	}
	if n := t.PortNumber(); n != 0 {
		s.PortNumber = &n
	}
	if t.ClientCA != nil {
		s.ClientCa = append([]byte{}, *t.ClientCA...)
	}
	if l := t.Limits; l != nil {
		s.Bytes, s.Requests, s.Writes, s.Traffic = &l.Bytes, &l.Requests, &l.Writes, &l.Traffic
		s.Connections, s.Watches, s.Shards = &l.Connections, &l.Watches, &l.Shards
	}
	return s
}

// Write writes tenant definitions as YAML. In each definition, all fields except Settings must be
// set.
func Write(w io.Writer, all []*Tenant) error {
	node := func(kind yaml.Kind, content ...*yaml.Node) *yaml.Node {
		return &yaml.Node{Kind: kind, Content: content}
	}
	plain := func(text string) *yaml.Node { return &yaml.Node{Kind: yaml.ScalarNode, Value: text} }
	text := func(text string) *yaml.Node {
		n := &yaml.Node{}
		_ = n.Encode(text) // cannot fail for a string; quotes names such as "007" and "no"
		return n
	}
	list := node(yaml.SequenceNode)
	for _, t := range all {
		limits, settings := node(yaml.MappingNode), node(yaml.MappingNode)
		for _, f := range limitFields(t.Limits) {
			limits.Content = append(limits.Content, plain(f.name), plain(f.String()))
		}
		for _, name := range slices.Sorted(maps.Keys(t.Settings)) {
			settings.Content = append(settings.Content, plain(name), text(t.Settings[name]))
		}
		one := node(yaml.MappingNode, plain("name"), text(t.Name), plain("port"), plain(*t.Port),
			plain("clientCA"), text(*t.ClientCA), plain("open"), plain(strconv.FormatBool(*t.Open)), plain("limits"), limits)
		if t.Settings != nil { // omit nil settings, because an empty mapping would reset all settings
			one.Content = append(one.Content, plain("settings"), settings)
		}
		list.Content = append(list.Content, one)
	}
	e := yaml.NewEncoder(w)
	e.SetIndent(2)
	return errors.Join(e.Encode(node(yaml.MappingNode, plain("tenants"), list)), e.Close())
}

// file and tenant are the YAML structure of a definition file. They use yaml.Node to keep the
// literal text of values, which YAML would otherwise interpret, for example 010 as 8.
type file struct {
	Tenants *[]*tenant `yaml:"tenants"`
}

type tenant struct {
	Name     yaml.Node            `yaml:"name"`
	Port     yaml.Node            `yaml:"port"`
	ClientCA yaml.Node            `yaml:"clientCA"`
	Open     yaml.Node            `yaml:"open"`
	Limits   map[string]yaml.Node `yaml:"limits"`
	Settings map[string]yaml.Node `yaml:"settings"`
}

var (
	wholeNumber = regexp.MustCompile(`^(0|[1-9]\d*)$`)
	leadingZero = regexp.MustCompile(`^0\d`)
	dnsLabel    = regexp.MustCompile(`^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$`)
)

// SettingParser validates the value of a cluster setting and returns its canonical form.
type SettingParser func(name, text string) (string, error)

// Parse reads the definitions of all YAML documents in a file. The error lists every invalid
// tenant.
func Parse(content []byte, setting SettingParser) (all []*Tenant, err error) {
	d := yaml.NewDecoder(bytes.NewReader(content))
	d.KnownFields(true)
	var errs []error
	listed := false
	for {
		var f file
		if err := d.Decode(&f); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			names := strings.NewReplacer("type tenantspec.tenant", "a tenant", "type tenantspec.file", "the file")
			_, cause := textutil.YAMLMistake(content)
			return nil, errors.Join(errors.New(names.Replace(err.Error())), cause)
		}
		if f.Tenants == nil {
			continue
		}
		listed = true
		for _, written := range *f.Tenants {
			if t, err := written.parse(all, setting); err != nil {
				errs = append(errs, err)
			} else {
				all = append(all, t)
			}
		}
	}
	if !listed {
		return nil, errors.New(`there is no list of tenants: start the file with "tenants:", or write "tenants: []" for none`)
	}
	return all, errors.Join(errs...)
}

// field calls parse with the text of a scalar YAML node, and adds the line number and key to any
// error. It does nothing if the node is absent.
func field(key string, n yaml.Node, parse func(text string) error) error {
	if n.IsZero() {
		return nil
	}
	line, err := n.Line, errors.New("expected a single value")
	if n.Kind == yaml.AliasNode {
		n = *n.Alias
	}
	if n.Kind == yaml.ScalarNode && n.ShortTag() != "!!null" {
		err = parse(strings.TrimSpace(n.Value))
	}
	if err != nil {
		return fmt.Errorf("line %d: %s: %w", line, key, err)
	}
	return nil
}

func (w *tenant) parse(earlier []*Tenant, setting SettingParser) (*Tenant, error) {
	if w == nil || w.Name.IsZero() {
		return nil, errors.New("a tenant has no name")
	}
	t := &Tenant{}
	errs := []error{
		field("name", w.Name, func(text string) error {
			t.Name = text
			if !dnsLabel.MatchString(text) {
				return fmt.Errorf("%.80q is not a DNS label of up to 63 lowercase letters, digits and inner hyphens", text)
			}
			if slices.ContainsFunc(earlier, func(other *Tenant) bool { return other.Name == text }) {
				return fmt.Errorf("tenant %s is defined twice", text)
			}
			return nil
		}),
		field("port", w.Port, func(text string) error {
			if wanted, ok := textutil.ParseYAMLBool(text); ok {
				t.Port = new(strconv.FormatBool(wanted))
				return nil
			}
			t.Port = &text
			if n, err := strconv.ParseUint(text, 10, 16); err != nil || n == 0 || !wholeNumber.MatchString(text) {
				return fmt.Errorf("%.80q is not a port number, true or false", text)
			}
			if i := slices.IndexFunc(earlier, func(other *Tenant) bool { return other.PortNumber() == t.PortNumber() }); i >= 0 {
				return fmt.Errorf("tenant %s already has port %s", earlier[i].Name, text)
			}
			return nil
		}),
		field("clientCA", w.ClientCA, func(text string) error {
			clean, err := CleanCA([]byte(text))
			t.ClientCA = new(string(clean))
			return err
		}),
		field("open", w.Open, func(text string) error {
			open, ok := textutil.ParseYAMLBool(text)
			if !ok {
				return fmt.Errorf("%.80q is neither true nor false", text)
			}
			if open && t.ClientCA != nil && *t.ClientCA != "" {
				return errors.New("a tenant with a client CA cannot be open: remove one of the two")
			}
			t.Open = &open
			return nil
		}),
	}
	if w.Limits != nil {
		t.Limits = DefaultLimits()
	}
	for _, key := range slices.Sorted(maps.Keys(w.Limits)) {
		errs = append(errs, field("limits."+key, w.Limits[key], func(text string) error { return SetLimit(t.Limits, key, text) }))
	}
	if w.Settings != nil {
		t.Settings = map[string]string{}
	}
	for _, key := range slices.Sorted(maps.Keys(w.Settings)) {
		errs = append(errs, field("settings."+key, w.Settings[key], func(text string) (err error) {
			t.Settings[key], err = canonicalSetting(key, text, setting)
			return err
		}))
	}
	return t, errors.Join(errs...)
}

// SetLimit parses text as the value of the limit with the given name, and stores it in l.
func SetLimit(l *kvdpb.TenantLimits, name, text string) (err error) {
	for _, f := range limitFields(l) {
		if f.name == name {
			*f.value, err = f.parse(text)
			return err
		}
	}
	return errors.New("unknown limit: the limits are bytes, requests, writes, traffic, connections, watches and shards")
}

func canonicalSetting(name, text string, parse SettingParser) (string, error) {
	if !Managed(name) {
		return "", errors.New("a tenant's definition cannot contain this setting")
	}
	if leadingZero.MatchString(text) {
		return "", fmt.Errorf("the leading zero in %.80q is ambiguous", text)
	}
	if on, ok := textutil.ParseYAMLBool(text); ok {
		text = strconv.FormatBool(on)
	}
	if d, err := model.ParseDuration(text); err == nil && strings.HasSuffix(name, "-seconds") {
		text = strconv.FormatFloat(time.Duration(d).Seconds(), 'f', -1, 64)
	}
	return parse(name, text)
}

// DeletedSuffix follows the name of a deleted tenant in reports. No valid name contains it.
const DeletedSuffix = " (deleted)"

// maxCABytes limits the total size of the client CA certificates that are stored for one tenant.
const maxCABytes = 8 << 10

// CleanCA validates a PEM bundle of CAs, and returns it without the text between the
// certificates.
func CleanCA(text []byte) (clean []byte, err error) {
	if len(text) > 4*maxCABytes {
		return nil, fmt.Errorf("the client CA is too large: %d bytes (maximum: %d)", len(text), maxCABytes)
	}
	blocks := 0
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		blocks++
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("the client CA contains a %.40s block that is not a certificate: %w", block.Type, err)
		}
		if !c.IsCA && c.Version >= 3 { // older certificates have no basic constraints
			return nil, fmt.Errorf("the certificate %.80q is not a CA: use the certificate of the CA that signs the client certificates", c.Subject)
		}
		clean = append(clean, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: block.Bytes})...)
	}
	// Count the PEM markers to detect unreadable blocks, because pem.Decode silently skips such
	// blocks.
	parts := max(bytes.Count(text, []byte("---BEGIN")), bytes.Count(text, []byte("---END")))
	switch {
	case blocks == 0 && len(text) > 0:
		return nil, errors.New("the client CA contains no certificate in PEM format")
	case blocks < parts:
		return nil, fmt.Errorf("only %d of the %d parts of the client CA are readable: the others are truncated, indented or corrupt", blocks, parts)
	case len(clean) > maxCABytes:
		return nil, fmt.Errorf("the client CA is too large: %d bytes (maximum: %d)", len(clean), maxCABytes)
	}
	return clean, nil
}
