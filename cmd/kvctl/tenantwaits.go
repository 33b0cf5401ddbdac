package main

import (
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// showAdmission prints a tenant's waits and rejections by reason, summed over its members.
func showAdmission(w io.Writer, seats []*kvdpb.SeatStatus) {
	sums := map[string]*kvdpb.AdmissionCount{}
	for _, seat := range seats {
		for _, n := range seat.Report.GetAdmission() {
			if sums[n.Reason] == nil {
				sums[n.Reason] = &kvdpb.AdmissionCount{}
			}
			sum := sums[n.Reason]
			sum.Waits, sum.WaitSeconds, sum.Rejections = sum.Waits+n.Waits, sum.WaitSeconds+n.WaitSeconds, sum.Rejections+n.Rejections
		}
	}
	for _, reason := range slices.Sorted(maps.Keys(sums)) {
		sum, total := sums[reason], ""
		if sum.WaitSeconds > 0 {
			total = fmt.Sprintf(" (%.3f s in total)", sum.WaitSeconds)
		}
		fmt.Fprintf(w, "Admission\t%s: %s%s, %s\n", oneLine(reason), many(sum.Waits, "wait"), total, many(sum.Rejections, "rejection"))
	}
}
