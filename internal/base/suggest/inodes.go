package suggest

// CheckInodes is the shell command that shows which disk is out of inodes.
const CheckInodes = "df -i"
