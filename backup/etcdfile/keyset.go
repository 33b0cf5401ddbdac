package etcdfile

import "hash/maphash"

// KeyMap maps keys to values. It stores a 128-bit hash instead of each key, so an entry takes about
// 25 bytes regardless of the key's length.
type KeyMap[V any] struct {
	seeds [2]maphash.Seed
	keys  map[[2]uint64]V
}

// NewKeyMap returns an empty map.
func NewKeyMap[V any]() *KeyMap[V] {
	return &KeyMap[V]{seeds: [2]maphash.Seed{maphash.MakeSeed(), maphash.MakeSeed()}, keys: make(map[[2]uint64]V)}
}

func (m *KeyMap[V]) hash(key []byte) [2]uint64 {
	return [2]uint64{maphash.Bytes(m.seeds[0], key), maphash.Bytes(m.seeds[1], key)}
}

// Get returns the value of a key; ok is false if it has none.
func (m *KeyMap[V]) Get(key []byte) (value V, ok bool) {
	value, ok = m.keys[m.hash(key)]
	return value, ok
}

// Set sets the value of a key.
func (m *KeyMap[V]) Set(key []byte, value V) { m.keys[m.hash(key)] = value }

// Delete removes a key from the map.
func (m *KeyMap[V]) Delete(key []byte) { delete(m.keys, m.hash(key)) }

// Len returns the number of keys.
func (m *KeyMap[V]) Len() int { return len(m.keys) }

// Each calls fn with each value, in any order.
func (m *KeyMap[V]) Each(fn func(V)) {
	for _, v := range m.keys {
		fn(v)
	}
}

// KeySet is a set of keys. Like KeyMap, it stores only a hash of each key, to save memory.
type KeySet struct{ keys *KeyMap[struct{}] }

// NewKeySet returns an empty set.
func NewKeySet() *KeySet { return &KeySet{NewKeyMap[struct{}]()} }

// Add adds a key and reports whether it is new.
func (s *KeySet) Add(key []byte) bool {
	before := s.keys.Len()
	s.keys.Set(key, struct{}{})
	return s.keys.Len() > before
}

// Has reports whether the set contains a key.
func (s *KeySet) Has(key []byte) bool {
	_, ok := s.keys.Get(key)
	return ok
}

// Remove removes a key from the set.
func (s *KeySet) Remove(key []byte) { s.keys.Delete(key) }
