package config

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"

	"github.com/kvd-io/kvd/internal/textutil"
)

// value implements flag.Value for one field of Config.
type value struct {
	set  func(string) error
	show func() string
	// kind names the value's type in help texts.
	kind string
	// written is the text that was last set.
	written string
}

// Value kinds that need special parsing in the configuration file.
const (
	kindBool     = "bool"
	kindNumber   = "number"
	kindDuration = "duration"
	// kindSize and kindCounted are numbers that may have a unit.
	kindSize    = "size"
	kindCounted = "counted"
	kindKeys    = "keys"
	kindJSON    = "json"
)

// leadingZero matches the numbers that have different values in octal and in decimal.
var leadingZero = regexp.MustCompile(`^[+-]?0[0_]*[1-9][0-9_]+$`)

func (v *value) Set(s string) error {
	if (v.kind == kindNumber || v.kind == kindSize || v.kind == kindCounted) && leadingZero.MatchString(s) {
		return errors.New("a leading zero would make the number octal: remove the zero")
	}
	v.written = s
	return v.set(s)
}

func (v *value) String() string {
	if v == nil || v.show == nil {
		return "" // package flag calls String on the zero value
	}
	return v.show()
}

// IsBoolFlag tells package flag that a boolean flag needs no value.
func (v *value) IsBoolFlag() bool { return v.kind == kindBool }

// expected turns a strconv error, which mostly names the failed function, into an error that
// describes the valid input.
func expected(err error, what string) error {
	if wrapped, ok := errors.AsType[*strconv.NumError](err); ok {
		err = wrapped.Err
	}
	return fmt.Errorf("%w: expected %s", err, what)
}

func text(p *string) *value {
	return &value{kind: "string", show: func() string { return *p }, set: func(s string) error { *p = s; return nil }}
}

// document returns a value that holds a JSON document.
func document(p *string) *value {
	v := text(p)
	v.kind = kindJSON
	return v
}

// parsedValue returns a value that uses parse and show to convert from and to text. what describes
// the valid input in an error.
func parsedValue[T any](p *T, kind, what string, parse func(string) (T, error), show func(T) string) *value {
	return &value{kind: kind, show: func() string { return show(*p) }, set: func(s string) error {
		parsed, err := parse(s)
		if err != nil {
			return expected(err, what)
		}
		*p = parsed
		return nil
	}}
}

func boolean(p *bool) *value {
	return parsedValue(p, kindBool, "true or false", strconv.ParseBool, strconv.FormatBool)
}

// unsigned returns a flag value for an unsigned integer. It accepts Go's prefixes 0x, 0o and 0b, as
// etcd does.
func unsigned[T uint | uint32 | uint64](p *T) *value {
	bits := 64
	if _, small := any(*p).(uint32); small {
		bits = 32
	}
	return &value{kind: kindNumber, show: func() string { return strconv.FormatUint(uint64(*p), 10) }, set: func(s string) error {
		parsed, err := strconv.ParseUint(s, 0, bits)
		if err != nil {
			what := "a whole number"
			if bits == 32 {
				what = fmt.Sprintf("a whole number up to %d", uint32(math.MaxUint32))
			}
			return expected(err, what)
		}
		*p = T(parsed)
		return nil
	}}
}

// size is a number of bytes, with or without a unit: 8GiB is 8*1024*1024*1024, 8GB is 8*10^9.
func size[T uint | int64](p *T) *value {
	const what = "a number of bytes, such as 1048576, 512MiB or 8GB"
	return &value{kind: kindSize, show: func() string { return strconv.FormatInt(int64(*p), 10) }, set: func(s string) error {
		parsed, err := strconv.ParseInt(s, 0, 64)
		if errors.Is(err, strconv.ErrSyntax) {
			var bytes uint64
			if bytes, err = textutil.ParseSize(s); err != nil {
				return expected(strconv.ErrSyntax, what)
			}
			parsed = int64(bytes)
			if bytes > math.MaxInt64 {
				err = strconv.ErrRange
			}
		}
		if err == nil && parsed < 0 && T(0)-1 > 0 {
			err = strconv.ErrSyntax // T is unsigned: reject a negative size with the same error as other unsigned settings
		}
		if err != nil {
			return expected(err, what)
		}
		*p = T(parsed)
		return nil
	}}
}

func integer[T int | int64](p *T) *value {
	return &value{kind: kindNumber, show: func() string { return strconv.FormatInt(int64(*p), 10) }, set: func(s string) error {
		parsed, err := strconv.ParseInt(s, 0, 64)
		if err != nil {
			return expected(err, "a whole number")
		}
		*p = T(parsed)
		return nil
	}}
}

func duration(p *time.Duration) *value {
	return parsedValue(p, kindDuration, "a duration, such as 500ms, 10s or 1h30m", time.ParseDuration, shortDuration)
}

// shortDuration is like Duration.String, but omits trailing zero units: 2h instead of 2h0m0s.
func shortDuration(d time.Duration) string {
	s := d.String()
	if strings.HasSuffix(s, "m0s") {
		s = strings.TrimSuffix(s, "0s")
	}
	if strings.HasSuffix(s, "h0m") {
		s = strings.TrimSuffix(s, "0m")
	}
	return s
}

// longestInUnits limits durations that are given as plain numbers, so that they cannot overflow.
const longestInUnits = 24 * time.Hour

// milliseconds returns a flag value for a duration, written either as a number of milliseconds or
// with a unit.
func milliseconds(p *time.Duration) *value {
	parse := func(s string) (time.Duration, error) { return counted(s, time.Millisecond, longestInUnits) }
	show := func(d time.Duration) string { return strconv.FormatInt(d.Milliseconds(), 10) }
	return parsedValue(p, kindCounted, "a number of milliseconds, or a duration such as 100ms or 1s", parse, show)
}

// seconds returns a flag value for a number of seconds, written either as a plain number or as a
// duration with a unit.
func seconds(p *uint) *value {
	return &value{kind: kindCounted, show: func() string { return strconv.FormatUint(uint64(*p), 10) }, set: func(s string) error {
		parsed, err := strconv.ParseUint(s, 0, 64)
		if errors.Is(err, strconv.ErrSyntax) {
			var d time.Duration
			d, err = counted(s, time.Second, math.MaxInt64)
			parsed = uint64(d / time.Second)
		}
		if err != nil {
			return expected(err, "a number of seconds, or a duration such as 300s or 5m")
		}
		*p = uint(parsed)
		return nil
	}}
}

// counted parses s as a duration of at most longest. s is either a plain number, which is
// multiplied by unit, or a duration such as "5m" that is a whole multiple of unit.
func counted(s string, unit, longest time.Duration) (time.Duration, error) {
	n, err := strconv.ParseUint(s, 0, 64)
	if errors.Is(err, strconv.ErrSyntax) {
		d, derr := time.ParseDuration(s)
		switch {
		case derr != nil || d < 0:
			return 0, strconv.ErrSyntax
		case d%unit != 0:
			return 0, fmt.Errorf("%s is not a whole multiple of %s", s, unit)
		case d > longest:
			return 0, strconv.ErrRange
		}
		return d, nil
	}
	if err == nil && n > uint64(longest/unit) {
		err = strconv.ErrRange
	}
	return time.Duration(n) * unit, err
}

// list returns a value that holds a comma-separated list. Spaces around elements and empty elements
// are dropped.
func list(p *[]string) *value {
	return &value{kind: "list", show: func() string { return strings.Join(*p, ",") }, set: func(s string) error {
		var elements []string
		for _, element := range strings.Split(s, ",") {
			if element = strings.TrimSpace(element); element != "" && !slices.Contains(elements, element) {
				elements = append(elements, element)
			}
		}
		*p = elements
		return nil
	}}
}

// urls returns a value that holds a list of URLs. The empty string is an empty list.
func urls(p *types.URLs) *value {
	return &value{kind: "urls", show: func() string { return p.String() }, set: func(s string) error {
		if s == "" {
			*p = nil
			return nil
		}
		parsed, err := types.NewURLs(strings.Split(s, ","))
		if err != nil {
			return err
		}
		*p = slices.CompactFunc(parsed, func(a, b url.URL) bool { return a.String() == b.String() })
		return nil
	}}
}

// oneOf returns a value that accepts only the given words.
func oneOf(p *string, words ...string) *value {
	return &value{kind: "string", show: func() string { return *p }, set: func(s string) error {
		word := folded(s, words)
		if !slices.Contains(words, word) {
			return fmt.Errorf("invalid value, must be one of: %s", strings.Join(words, ", "))
		}
		*p = word
		return nil
	}}
}

// word returns a flag value that normalizes the case of the given words. Unlike oneOf, it accepts
// other input too, and leaves it to Validate to reject it.
func word(p *string, words ...string) *value {
	return &value{kind: "string", show: func() string { return *p }, set: func(s string) error { *p = folded(s, words); return nil }}
}

// folded returns the word that equals s ignoring case, or s if there is none.
func folded(s string, words []string) string {
	for _, word := range words {
		if strings.EqualFold(s, word) {
			return word
		}
	}
	return s
}

// tlsVersion returns a value that accepts TLS1.2 or TLS1.3, and alternative spellings such as
// TLSv1.2 and 1.2.
func tlsVersion(p *string) *value {
	return &value{kind: "string", show: func() string { return *p }, set: func(s string) error {
		*p = s
		number := strings.TrimLeft(strings.TrimPrefix(strings.ToLower(s), "tls"), "v ")
		if number == "1.2" || number == "1.3" {
			*p = "TLS" + number
		}
		return nil
	}}
}

// keys returns a value that holds a sorted list of keys. Keys may use Go's string escapes, such as
// \x00, \u00e4, \" and, for a comma, \x2c.
func keys(p *[][]byte) *value {
	show := func() string {
		quoted := make([]string, len(*p))
		for i, key := range *p {
			inside := strconv.Quote(string(key))
			quoted[i] = strings.ReplaceAll(inside[1:len(inside)-1], ",", `\x2c`)
		}
		return strings.Join(quoted, ",")
	}
	return &value{kind: kindKeys, show: show, set: func(s string) error {
		parsed, err := parseKeys(s)
		if err != nil {
			return err
		}
		*p = parsed
		return nil
	}}
}

func parseKeys(s string) ([][]byte, error) {
	if s == "" {
		return nil, nil
	}
	var parsed [][]byte
	for _, element := range strings.Split(s, ",") {
		key, err := strconv.Unquote(`"` + element + `"`)
		if err != nil {
			return nil, fmt.Errorf("key %s is not valid as the contents of a Go string", strconv.Quote(element))
		}
		if key == "" {
			return nil, errors.New("an empty key cannot be a shard boundary")
		}
		parsed = append(parsed, []byte(key))
	}
	slices.SortFunc(parsed, bytes.Compare)
	for i := 1; i < len(parsed); i++ {
		if bytes.Equal(parsed[i-1], parsed[i]) {
			return nil, fmt.Errorf("key %q is listed twice", parsed[i])
		}
	}
	return parsed, nil
}
