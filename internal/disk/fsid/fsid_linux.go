package fsid

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

func describe(dir string) string {
	var st unix.Stat_t
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil || unix.Stat(dir, &st) != nil {
		return ""
	}
	return fmt.Sprintf("%s/%d", boot, st.Dev)
}
