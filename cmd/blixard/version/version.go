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

	build, ok := debug.ReadBuildInfo()
	if !ok {
		return linked
	}
	const commitDigits = 12
	for _, setting := range build.Settings {
		if setting.Key == "vcs.revision" && len(setting.Value) >= commitDigits {
			return "dev-" + setting.Value[:commitDigits]
		}
	}
	return linked
}

// linked is set by the linker (-X github.com/blixard/blixard/cmd/blixard/version.linked=...).
var linked = "dev"
