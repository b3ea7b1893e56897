// Package version reports the version of this program.
package version

import (
	"runtime/debug"
)

// String returns the version set by the linker, or else the commit of the build.
func String() string {
	if linked != "dev" {
		return linked
	}
	if b, ok := debug.ReadBuildInfo(); ok {
		for _, s := range b.Settings {
			if s.Key == "vcs.revision" && len(s.Value) >= 12 {
				return "dev-" + s.Value[:12]
			}
		}
	}
	return linked
}

// linked is set by the linker (-X github.com/blixard/blixard/cmd/blixard/version.linked=...).
var linked = "dev"
