package remote

// AuditMessage is the log message of every audit log line. Log sampling never drops lines with this
// message.
const AuditMessage = "audit"
