package pods

import (
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
)

// message builds a protobuf message. Kubernetes' own types would add a large dependency, and take
// more CPU time to encode a pod than a member takes to store it.
type message struct{ b []byte }

// encode returns the fields that fill adds.
func encode(fill func(m *message)) []byte {
	var m message
	fill(&m)
	return m.b
}

func (m *message) raw(fields []byte) { m.b = append(m.b, fields...) }

func (m *message) text(field protowire.Number, s string) {
	m.b = protowire.AppendString(protowire.AppendTag(m.b, field, protowire.BytesType), s)
}

func (m *message) number(field protowire.Number, n int) {
	m.b = protowire.AppendVarint(protowire.AppendTag(m.b, field, protowire.VarintType), uint64(n))
}

// nested adds a message, whose fields fill adds to m.
func (m *message) nested(field protowire.Number, fill func()) {
	m.b = append(protowire.AppendTag(m.b, field, protowire.BytesType), 0, 0) // most lengths take two bytes
	start := len(m.b)
	fill()
	var length [4]byte
	m.b = slices.Replace(m.b, start-2, start, protowire.AppendVarint(length[:0], uint64(len(m.b)-start))...)
}

// tuple adds a message whose first fields are the given strings, such as an entry of a map.
func (m *message) tuple(field protowire.Number, values ...string) {
	m.nested(field, func() {
		for i, v := range values {
			m.text(protowire.Number(i+1), v)
		}
	})
}

func (m *message) time(field protowire.Number, seconds int) {
	m.nested(field, func() { m.number(1, seconds); m.number(2, 0) })
}
