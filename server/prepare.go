package server

import (
	"cmp"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/net/certfile"
	"github.com/kvd-io/kvd/server/config"
)

// Prepare must be called before Start. It logs the configuration warnings, and loads or creates the
// certificates.
func Prepare(cfg *config.Config) error {
	logger := cmp.Or(cfg.Logger, zap.NewNop())
	for _, warning := range cfg.Warnings {
		logger.Warn("check the configuration", zap.String("setting", warning.Flag), zap.String("reason", warning.Reason))
	}
	if certfile.PeerPortAcceptsClients(&cfg.ClientTLS, &cfg.PeerTLS) && config.Secure(cfg.ListenPeerURLs) {
		logger.Warn("check the configuration", zap.String("setting", certfile.Setting),
			zap.String("reason", certfile.Risk+": "+certfile.Advice))
	}
	if _, err := rootPassword(cfg); err != nil {
		return err
	}
	return cfg.SetupTLS(logger)
}
