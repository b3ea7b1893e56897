package bootspec

import (
	"path"
	"slices"
	"strings"
)

// Within reports whether the path name is one of folders, or below one.
func Within(name string, dirs []string) bool {
	name = path.Clean(name)
	return slices.ContainsFunc(dirs, func(f string) bool {
		f = path.Clean(f)
		return name == f || strings.HasPrefix(name, strings.TrimSuffix(f, "/")+"/")
	})
}
