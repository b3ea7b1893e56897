// Package version reports the version of this program, and the commit that it was built from.
//
// The file VERSION has the number. scripts/package and flake.nix read the same file.
package version

import (
	"cmp"
	_ "embed"
	"runtime/debug"
	"strings"
)

//go:embed VERSION
var versionFile string

// The linker may set these, with -X github.com/blixard/blixard/cmd/blixard/version.NAME=VALUE.
var (
	linked       string // replaces the number, so that a test can build two versions of one source
	linkedCommit string // for builds in which Go does not record the commit
)

// Number returns the version without the commit, such as "1.2.3".
func Number() string { return cmp.Or(linked, strings.TrimSpace(versionFile)) }

// String returns the number and the commit as one semantic version, such as "1.2.3+0123456789ab".
// Nodes report this form, which tells two builds of one version apart. Without a commit, it is only the number.
func String() string {
	if commit := Commit(); commit != "" {
		return Number() + "+" + commit
	}
	return Number()
}

// Commit returns the abbreviated hash of the commit, followed by "-dirty" if the source had uncommitted changes.
// It returns "" if the build has not recorded a commit.
func Commit() string {
	if linkedCommit != "" {
		return linkedCommit
	}

	build, ok := debug.ReadBuildInfo()
	if !ok {
		return ""
	}
	return recordedCommit(build.Settings)
}

func recordedCommit(settings []debug.BuildSetting) string {
	const digits = 12

	var hash, suffix string
	for _, setting := range settings {
		switch {
		case setting.Key == "vcs.revision" && len(setting.Value) >= digits:
			hash = setting.Value[:digits]
		case setting.Key == "vcs.modified" && setting.Value == "true":
			suffix = "-dirty"
		}
	}

	if hash == "" {
		return ""
	}
	return hash + suffix
}
