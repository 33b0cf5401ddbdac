package client

import (
	"github.com/kvd-io/kvd/internal/store/extension"
)

// Package archive finds this extension with a type assertion.
var _ extension.LenientStore = view{}
