package config

// serviceOptions returns the settings for authentication, monitoring, logging and tracing.
func (c *Config) serviceOptions() []option {
	return []option{
		{name: "auth-token", group: groupAuth, value: text(&c.AuthToken),
			usage: "Type of auth tokens and its options: 'simple' or 'jwt'."},
		{name: "bcrypt-cost", group: groupAuth, value: unsigned(&c.BcryptCost),
			usage: "Cost of bcrypt for hashing passwords, 4 to 31."},
		{name: "auth-token-ttl", group: groupAuth, value: seconds(&c.AuthTokenTTL),
			usage: "Lifetime of simple tokens, in seconds."},
		{name: "auth-bootstrap", group: groupAuth, value: boolean(&c.AuthBootstrap),
			usage: "If authentication is disabled at startup, create the user root and enable it before serving clients."},
		{name: "auth-bootstrap-password-file", group: groupAuth, value: text(&c.RootPasswordFile),
			usage: "File with the password that --auth-bootstrap gives root. Without it, root needs a client certificate."},

		{name: "enable-pprof", group: groupMonitoring, value: boolean(&c.EnablePprof),
			usage: "Serve profiles at /debug/pprof/."},
		{name: "metrics", group: groupMonitoring, value: word(&c.Metrics, "basic", "extensive"),
			usage: "Level of detail of exported metrics: 'basic', or 'extensive' to add gRPC histograms."},
		{name: "listen-metrics-urls", group: groupMonitoring, value: urls(&c.ListenMetricsURLs),
			usage: "List of URLs to listen on for metrics and health. https uses the certificates of the client port."},

		{name: "logger", group: groupLogging, value: text(&c.logger),
			usage: "Only 'zap'. etcd 3.4's 'capnslog' also selects zap."},
		{name: "log-outputs", group: groupLogging, value: list(&c.LogOutputs),
			usage: "Where to write logs: 'stdout', 'stderr' (the default), 'systemd/journal', or a list of file paths."},
		{name: "log-level", group: groupLogging, value: text(&c.LogLevel),
			usage: "Log level: debug, info, warn, error, panic or fatal (case-insensitive)."},
		{name: "log-format", group: groupLogging, value: word(&c.LogFormat, "json", "console"),
			usage: "Log format: json or console."},
		{name: "enable-log-rotation", group: groupLogging, value: boolean(&c.enableLogRotation),
			usage: "Enable log rotation. Requires a single log file in --log-outputs."},
		{name: "log-rotation-config-json", group: groupLogging, value: document(&c.logRotation),
			usage: "Log rotation settings as JSON: maxsize (MB), maxage (days), maxbackups, localtime, compress."},
		{name: "warning-unary-request-duration", group: groupLogging, value: duration(&c.WarningUnaryRequestDuration),
			usage: "Log a warning for unary requests that take longer than this."},

		{name: "enable-distributed-tracing", group: groupTracing, value: boolean(&c.Tracing.Enabled),
			usage: "Enable distributed tracing."},
		{name: "distributed-tracing-address", group: groupTracing, value: text(&c.Tracing.Address),
			usage: "Address of the trace collector."},
		{name: "distributed-tracing-service-name", group: groupTracing, value: text(&c.Tracing.Service),
			usage: "Service name for traces. Must be the same on all members."},
		{name: "distributed-tracing-instance-id", group: groupTracing, value: text(&c.Tracing.Instance),
			usage: "Instance ID for traces. Must be unique for each member."},
		{name: "distributed-tracing-sampling-rate", group: groupTracing, value: integer(&c.Tracing.PerMillion),
			usage: "Samples per million spans, for requests whose client made no sampling decision. 0 samples none of them."},
	}
}
