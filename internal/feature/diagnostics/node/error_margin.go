package node

import "math"

// spread estimates the sampling error of a size that is extrapolated from samples. The key range is
// divided into consecutive subranges, called parts, and only the first keys of each part are read.
// Neighboring parts hold similar data, so the difference between their estimated sizes approximates
// the error of each estimate. The error is larger for a part in which only some keys belong to the
// measured set, such as the keys of one prefix.
type spread struct {
	// variance is accumulated over the finished parts of the key range. here is the extrapolated
	// size of the current part in bytes, and before is the size of the preceding part.
	variance, here, before float64
	part                   int
}

// add adds extrapolated bytes to the given part of the sampled key range. Parts must be added in
// ascending order.
func (s *spread) add(part int, bytes float64) {
	if part != s.part {
		s.end()
		if part == s.part+1 {
			s.before = s.here
		} else {
			s.variance += s.here * s.here / 2
			s.before = 0
		}
		s.part, s.here = part, 0
	}
	s.here += bytes
}

// end finishes the current subrange of keys. It adds half the squared difference between the
// estimated sizes of that subrange and the preceding one to the variance.
func (s *spread) end() {
	difference := s.here - s.before
	s.variance += difference * difference / 2
}

// merge adds the margin of error of another member's independent estimate.
func (s *spread) merge(margin int64) {
	s.variance += float64(margin) * float64(margin) / (marginStdDevs * marginStdDevs)
}

// marginStdDevs is the number of standard deviations for a 95% confidence interval.
const marginStdDevs = 2

// margin returns the margin of error of a sum, at most the sum itself.
func (s spread) margin(sum float64) int64 {
	s.end()
	return int64(min(marginStdDevs*math.Sqrt(s.variance+s.here*s.here/2), sum) + 0.5)
}
