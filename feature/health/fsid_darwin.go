package health

import (
	"fmt"

	"golang.org/x/sys/unix"
)

func describeFileSystem(dir string) string {
	var st unix.Stat_t
	boot, err := unix.Sysctl("kern.bootsessionuuid")
	if err != nil || unix.Stat(dir, &st) != nil {
		return ""
	}
	return fmt.Sprintf("%s/%d", boot, st.Dev)
}
