package isolate

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/blixard/blixard/vmm/bootspec"
)

// AllowedPaths are the host directories that guests may use.
type AllowedPaths []string

// Allows reports whether guests may use a host path.
func (a AllowedPaths) Allows(path string) bool {
	return bootspec.Within(path, a)
}

// CheckTarget returns an error unless guests may use both a path and the place to which its symbolic links lead. The path
// need not exist yet. what names the part of the spec that has it.
func (a AllowedPaths) CheckTarget(what, path string) error {
	if !a.Allows(path) {
		return a.Refusal(what, path)
	}
	target, err := ResolveExisting(path)
	if err != nil {
		return fmt.Errorf("%s: follow the links in %s: %w", what, path, err)
	}
	if !a.AllowsTarget(target) {
		return a.Refusal(what+", by a link in "+path+",", target)
	}
	return nil
}

// AllowsTarget reports whether guests may use a path without symbolic links. The allowed paths may have links.
func (a AllowedPaths) AllowsTarget(target string) bool {
	for _, allowed := range a {
		dir, err := ResolveExisting(allowed)
		if err == nil && bootspec.Within(target, []string{dir}) {
			return true
		}
	}
	return false
}

// ResolveExisting resolves the links in the part of an absolute path that exists. A link to a missing file is an error,
// because a write would create that file.
func ResolveExisting(path string) (string, error) {
	_, err := os.Lstat(path)
	if !errors.Is(err, fs.ErrNotExist) {
		return filepath.EvalSymlinks(path)
	}

	path = filepath.Clean(path)
	parent, err := ResolveExisting(filepath.Dir(path))
	return filepath.Join(parent, filepath.Base(path)), err
}

// Refusal returns the error for a path that is not allowed. what names the part of the spec that has it.
func (a AllowedPaths) Refusal(what, path string) error {
	hint := "this host allows no directories"
	if len(a) > 0 {
		hint = "this host allows " + strings.Join(a, ", ")
	}
	return fmt.Errorf("%s is %s on the host, which VMs are not allowed to use: %s. "+
		"'blixard serve --allow-path DIR' on the host, or allow_paths in its configuration, allows more", what, path, hint)
}
