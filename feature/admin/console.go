package admin

import (
	"net/http"

	"github.com/kvd-io/kvd/console"
	"github.com/kvd-io/kvd/feature"
)

// NewConsoleService returns the feature that serves the web console. enabled and gateway are the
// values of the flags that enable the console and the JSON gateway.
func NewConsoleService(enabled, gateway bool) feature.Feature {
	if !enabled {
		return feature.Feature{}
	}
	pages := console.Handler()
	if !gateway {
		pages = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			http.Error(w, "The console requires the JSON gateway, which is disabled by --enable-grpc-gateway=false.", http.StatusNotFound)
		})
	}
	return feature.Feature{Routes: []feature.Route{
		{Pattern: "/console", Cost: feature.Essential, Handler: pages},
		{Pattern: "/console/", Cost: feature.Essential, Handler: pages},
	}}
}
