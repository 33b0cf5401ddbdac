package sim

import (
	"encoding/binary"
	"math"
	"math/rand/v2"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// positions is the number of keys in the simulated key space. A key is identified by its position,
// an integer that a float64 can represent exactly.
const positions = 1 << 53

// encodedKey converts a position in the simulated key space into a real key. The first and last
// positions map to the bounds of kvd's key space.
func encodedKey(position uint64) []byte {
	switch position {
	case 0:
		return keyspace.Min()
	case positions:
		return keyspace.Max()
	}
	return keyspace.User(binary.BigEndian.AppendUint64(nil, position))
}

// position is the inverse of encodedKey for keys inside the key space.
func position(key []byte) uint64 {
	user, ok := keyspace.UserKey(key)
	if !ok || len(user) != 8 {
		return 0
	}
	return binary.BigEndian.Uint64(user)
}

// cells is the number of equal-width intervals in a density.
const cells = 4096

// density is a probability distribution over the key space. The key space is divided into equal
// intervals (cells), and the distribution is uniform within each. below[i] is the total probability
// of the cells before cell i.
type density struct{ below [cells + 1]float64 }

// newDensity returns a density whose cell weights are log-normally distributed. skew is the
// standard deviation of their logarithms, so 0 gives a uniform density.
func newDensity(rng *rand.Rand, skew float64) *density {
	d := &density{}
	for i := range cells {
		d.below[i+1] = d.below[i] + math.Exp(skew*rng.NormFloat64())
	}
	for i := range d.below {
		d.below[i] /= d.below[cells]
	}
	return d
}

// upTo returns the share of the distribution below a position, from 0 to 1.
func (d *density) upTo(position uint64) float64 {
	at := float64(position) / positions * cells
	i := min(int(at), cells-1)
	return d.below[i] + (d.below[i+1]-d.below[i])*(at-float64(i))
}

// Load is the whole cluster's data size and write load at one time.
type Load struct {
	// Bytes is the size of one copy of all data.
	Bytes float64
	// Writes is the total number of writes per second. Share is the fraction of them that goes to a
	// hot spot. Centre and Width locate the hot spot, as fractions of the key space. The other
	// writes follow a random distribution that is independent of where the data is.
	Writes, Share, Centre, Width float64
}

// hot returns the fraction of the hot spot's writes that go to keys below a position. The
// distribution is logistic, so the hot spot has no sharp edge.
func (l Load) hot(position uint64) float64 {
	at := func(x float64) float64 { return 1 / (1 + math.Exp(-(x-l.Centre)/l.Width*4)) }
	low, high := at(0), at(1)
	return (at(float64(position)/positions) - low) / (high - low)
}

// divide returns the position in the key range [low, high] that has the given share of the range's
// weight below it. The function upTo gives the total weight below a position. divide returns false
// if the result is one of the two bounds, which means that the range cannot be split.
func divide(low, high uint64, share float64, upTo func(uint64) float64) (uint64, bool) {
	want := upTo(low)*(1-share) + upTo(high)*share
	from, to := low, high
	for from+1 < to {
		middle := from + (to-from)/2
		if upTo(middle) < want {
			from = middle
		} else {
			to = middle
		}
	}
	return to, to > low && to < high
}
