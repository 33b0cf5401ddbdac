package main

import (
	"context"

	"github.com/kvd-io/kvd/server"
	"github.com/kvd-io/kvd/server/config"
)

// startMember starts the member that the configuration describes.
func startMember(ctx context.Context, cfg *config.Config) (member, error) {
	running, err := server.Start(ctx, cfg)
	if err != nil {
		return nil, err // a nil *server.Member would be a non-nil interface
	}
	return running, nil
}
