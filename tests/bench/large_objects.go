package main

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
)

// These constants describe the objects of the large-store benchmark. An object's key and size
// depend only on its number, and its value begins with that number, so a reader can check every
// object without a copy of the store.
const (
	largePrefix                    = "/registry/"
	minObjectBytes, maxObjectBytes = 10_000, 20_000
	meanObjectBytes                = (minObjectBytes + maxObjectBytes) / 2
)

var objectKinds = []string{"configmaps", "deployments", "endpointslices", "jobs", "pods", "replicasets", "secrets", "statefulsets"}

// appendObjectKey appends the key of object n, and returns the size of its value. Consecutive
// objects are scattered over the key space.
func appendObjectKey(dst []byte, n int) (key []byte, size int) {
	var rng rand.PCG
	rng.Seed(uint64(n), 17)
	pick := func(of int) int { return int(rng.Uint64() % uint64(of)) }
	key = fmt.Appendf(dst, "%s%s/team-%03d/%s-%08x-%d", largePrefix, objectKinds[pick(len(objectKinds))], pick(1000),
		services[pick(len(services))], uint32(rng.Uint64()), n)
	return key, minObjectBytes + pick(maxObjectBytes-minObjectBytes+1)
}

// objectOfPut maps the index of a put to the number of the object that the put writes. Even puts
// create a new object, and odd puts overwrite a random existing one. Half of the stored data is
// therefore always old versions.
func objectOfPut(put int) int {
	if put%2 == 0 {
		return put / 2
	}
	var rng rand.PCG
	rng.Seed(uint64(put), 18)
	return int(rng.Uint64() % uint64(put/2+1))
}

// objectCount returns the number of distinct objects after the given number of puts.
func objectCount(puts int) int { return (puts + 1) / 2 }

// appendObjectValue appends a value of size bytes for object n: the number n, followed by bytes
// from template.
func appendObjectValue(dst []byte, n, size int, template []byte) []byte {
	return append(binary.BigEndian.AppendUint64(dst, uint64(n)), template[8:size]...)
}

// checkObject returns an error unless the value belongs to the key.
func checkObject(key, value []byte) error {
	if len(value) >= minObjectBytes {
		if want, size := appendObjectKey(nil, int(binary.BigEndian.Uint64(value))); bytes.Equal(key, want) && len(value) == size {
			return nil
		}
	}
	return fmt.Errorf("key %s has a wrong value of %d bytes", key, len(value))
}
