package pods

import (
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
)

var vocabulary = strings.Fields(`access address analytics app approval backend balance banner basket booking bridge broadcast budget
	calendar campaign capacity card channel chat claim cloud collector comment compute contact content contract coupon credit
	customer dashboard data deploy digest discount dispatch document domain driver editor endpoint engine entry error feedback
	filter finance fleet forecast form frontend geo group health history hub input insight interval issue key label lease
	library listing locale login map media member message mobile mode monitor network offer path plan portal proxy quota rate
	refund registry relay reward router runner sales schema score signal stock survey task ticket url vault video wallet zone`)

// names generates the random parts of a pod.
type names struct{ *rand.Rand }

// The kinds of objects that have their own random sequences.
const (
	ofWorkload = iota
	ofNamespace
	ofSidecar
	ofNode
	ofPod
	ofDeletions
)

func namesOf(kind, n int) names { return names{rand.New(rand.NewPCG(uint64(n), uint64(kind)))} }

func (n names) letters(alphabet string, count int) string {
	var b strings.Builder
	b.Grow(count)
	for range count {
		b.WriteByte(alphabet[n.IntN(len(alphabet))])
	}
	return b.String()
}

func (n names) hex(count int) string { return n.letters("0123456789abcdef", count) }

// suffix returns what Kubernetes appends to generated names.
func (n names) suffix(count int) string { return n.letters("bcdfghjklmnpqrstvwxz2456789", count) }

func (n names) uid() string {
	h := n.hex(32)
	return h[:8] + "-" + h[8:12] + "-" + h[12:16] + "-" + h[16:20] + "-" + h[20:]
}

func (n names) address() string {
	a := n.Uint32()
	return fmt.Sprintf("10.%d.%d.%d", byte(a), byte(a>>8), byte(a>>16))
}

func (n names) words(count int, separator string) string {
	s := vocabulary[n.IntN(len(vocabulary))]
	if count > 1 {
		s += separator + n.words(count-1, separator)
	}
	return s
}

// value returns the value of a flag, an annotation or an environment variable.
func (n names) value() string {
	switch n.IntN(6) {
	case 0:
		return "false"
	case 1:
		return strconv.Itoa(n.IntN(60_000))
	case 2:
		return n.hex(32)
	case 3:
		return "/srv/" + n.words(3, "/")
	case 4:
		return "http://" + n.words(3, ".") + ".svc.cluster.local:8080"
	}
	return n.words(2, "-")
}
