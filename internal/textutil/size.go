package textutil

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/dustin/go-humanize"
)

// groupedDigits matches the sizes in which a comma must be a thousands separator, and cannot be a
// decimal comma. That is the case if the size has several commas, if a decimal point follows the
// comma, or if the unit is bytes.
var groupedDigits = regexp.MustCompile(`^[1-9]\d{0,2}((,\d{3}){2,}(\.\d+)?[^\d,.]*|,\d{3}\.\d+[^\d,.]*|,\d{3} *[bB]?)$`)

// smallSize decides how a fractional number of bytes is handled. Below smallSize, a value such as
// "1.5" is rejected, because the user has probably forgotten the unit. A larger value is rounded
// down, because it may be the result of a calculation.
const smallSize = 64 << 10

// fractionOfByte matches a number of bytes with a fractional part.
var fractionOfByte = regexp.MustCompile(`\.\d*[1-9]\d* *[bB]?$`)

// bitsUnit matches a rate whose unit means bits to a network engineer, such as 10Mb or 10mbit.
var bitsUnit = regexp.MustCompile(`([KMGT]i?b|(?i:bits?)|bps)$`)

// ParseRate is like ParseSize, for bytes per second. The text may end in "/s". A unit that could
// mean bits is an error.
func ParseRate(text string) (uint64, error) {
	size := strings.TrimSuffix(strings.TrimSpace(text), "/s")
	if bitsUnit.MatchString(size) {
		return 0, fmt.Errorf("the unit in %q means bits, but the limit is in bytes per second: use a unit such as MB or MiB", text)
	}
	return ParseSize(size)
}

// ParseSize returns a size in bytes. A comma that could be a decimal comma is an error, and so is a
// small size with a fraction of a byte.
func ParseSize(text string) (uint64, error) {
	trimmed := strings.TrimSpace(text)
	if strings.Contains(trimmed, ",") && !groupedDigits.MatchString(trimmed) {
		return 0, fmt.Errorf("the comma in %q is ambiguous: use a decimal point and no thousands separator, as in 1.5GiB or 1500MiB", text)
	}
	n, err := humanize.ParseBytes(trimmed)
	if n < smallSize && fractionOfByte.MatchString(trimmed) {
		return 0, fmt.Errorf("%q is not a size, because it has a fraction of a byte: add a unit, as in 1.5GiB", text)
	}
	if err != nil || n == 0 && strings.ContainsAny(trimmed, "123456789") {
		return 0, fmt.Errorf("%q is not a size, such as 10MiB or 2GiB", text)
	}
	return n, nil
}
