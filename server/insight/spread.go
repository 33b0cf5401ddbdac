package insight

import "math"

// spread estimates the error of a sum that is extrapolated from the start of each part. Neighboring
// parts are similar, so their difference approximates the sampling error of each. The error is
// larger where a sum's keys begin or end inside a part.
type spread struct {
	// variance is that of all parts before the present one, whose guessed bytes are here; before
	// has those of its neighbour.
	variance, here, before float64
	part                   int
}

// add takes guessed bytes of a part. Parts come in order.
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

// end counts the difference between the present part and the one before.
func (s *spread) end() {
	difference := s.here - s.before
	s.variance += difference * difference / 2
}

// merge adds what another member has guessed by itself.
func (s *spread) merge(margin int64) {
	s.variance += float64(margin) * float64(margin) / (margins * margins)
}

// margins is how many standard deviations 19 of 20 cases are within.
const margins = 2

// margin returns the margin of error of a sum, at most the sum itself.
func (s spread) margin(sum float64) int64 {
	s.end()
	return int64(min(margins*math.Sqrt(s.variance+s.here*s.here/2), sum) + 0.5)
}
