package archive

import (
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// Log describes a log file. All fields except Size are encoded in the file's name.
type Log struct {
	// From and To are the first and the last revision in the file. In a file without revisions,
	// From is To + 1.
	From, To int64
	// Time is the latest time that the file covers.
	Time time.Time
	Run  uint32
	// Size is the file's size in bytes, as reported by the storage.
	Size int64
}

// Base describes a full snapshot file. All fields except Size are encoded in the file's name.
type Base struct {
	Revision int64
	Time     time.Time
	Run      uint32
	// Sealed is set if the file is encrypted.
	Sealed bool
	Size   int64
}

const (
	logDir, baseDir = "log/", "base/"
	stamp           = "20060102T150405.000Z"
)

var (
	logName      = regexp.MustCompile(`^log/(\d{19})-(\d{19})-(\d{8}T\d{6}\.\d{3}Z)-([0-9a-f]{8})\.kvdlog$`)
	baseName     = regexp.MustCompile(`^base/(\d{19})-(\d{8}T\d{6}\.\d{3}Z)-([0-9a-f]{8})\.db(\.age)?$`)
	timelineName = regexp.MustCompile(`^([0-9a-f]{16})-(\d{4}|[1-9]\d{4,8})/`)

	markerName = regexp.MustCompile(`^mark-[0-9a-z-]+$`)
)

// Name returns the file's path relative to its timeline's directory.
func (l Log) Name() string {
	return fmt.Sprintf("%s%019d-%019d-%s-%08x.kvdlog", logDir, l.From, l.To, l.Time.UTC().Format(stamp), l.Run)
}

// Empty reports whether the file has no revisions. Such a file may still hold changes to users,
// roles, leases or the configuration.
func (l Log) Empty() bool { return l.From > l.To }

// Name returns the file's path relative to its timeline's directory.
func (b Base) Name() string {
	name := fmt.Sprintf("%s%019d-%s-%08x.db", baseDir, b.Revision, b.Time.UTC().Format(stamp), b.Run)
	if b.Sealed {
		name += ".age"
	}
	return name
}

// parseLog parses the name of a log file. ok is false if the name is not valid.
func parseLog(name string, size int64) (l Log, ok bool) {
	m := logName.FindStringSubmatch(name)
	if m == nil {
		return l, false
	}
	l.Size = size
	var good [4]bool
	l.From, good[0] = parseRevision(m[1])
	l.To, good[1] = parseRevision(m[2])
	l.Time, good[2] = parseTime(m[3])
	l.Run, good[3] = parseRun(m[4])
	return l, good == [4]bool{true, true, true, true} && l.From >= 1 && l.From <= l.To+1
}

func parseBase(name string, size int64) (b Base, ok bool) {
	m := baseName.FindStringSubmatch(name)
	if m == nil {
		return b, false
	}
	b.Size, b.Sealed = size, m[4] != ""
	var good [3]bool
	b.Revision, good[0] = parseRevision(m[1])
	b.Time, good[1] = parseTime(m[2])
	b.Run, good[2] = parseRun(m[3])
	return b, good == [3]bool{true, true, true} && b.Revision >= 1
}

func parseRevision(text string) (int64, bool) {
	n, err := strconv.ParseInt(text, 10, 64)
	return n, err == nil && n < math.MaxInt64
}

func parseTime(text string) (time.Time, bool) {
	t, err := time.Parse(stamp, text)
	return t, err == nil
}

func parseRun(text string) (uint32, bool) {
	n, err := strconv.ParseUint(text, 16, 32)
	return uint32(n), err == nil
}

// Timeline identifies a timeline, which is one unbroken sequence of revisions in a cluster's
// backup.
type Timeline struct {
	Cluster uint64
	Number  int
}

// Prefix returns the timeline's directory, with a trailing slash.
func (l Timeline) Prefix() string { return fmt.Sprintf("%016x-%04d/", l.Cluster, l.Number) }

// String returns the timeline's name as shown to users.
func (l Timeline) String() string { return strings.TrimSuffix(l.Prefix(), "/") }

// parseTimeline parses the timeline directory at the start of a path. ok is false if there is none.
func parseTimeline(name string) (l Timeline, ok bool) {
	m := timelineName.FindStringSubmatch(name)
	if m == nil {
		return l, false
	}
	cluster, err := strconv.ParseUint(m[1], 16, 64)
	number, nerr := strconv.Atoi(m[2])
	return Timeline{cluster, number}, err == nil && nerr == nil
}
