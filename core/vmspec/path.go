package vmspec

import (
	"path"
	"strings"
	"unicode"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// checkPath checks an absolute, clean path other than the root, without characters that are special to a shell.
func checkPath(field, p string) *logv1.Error {
	isSafe := isCleanPath(p) && consistsOf(p, pathRune)
	if !isSafe || p == "/" {
		return text.Invalid(field, text.PathInvalid, p)
	}
	return nil
}

// checkMountPoint checks a mount point in a guest, and adds it to seen, which must not contain it yet.
func checkMountPoint(field, point string, seen map[string]bool) *logv1.Error {
	if point == "/" {
		return text.Invalid(field, text.MountPointIsRoot)
	}
	if !isGuestPath(point) {
		return text.Invalid(field, text.PathInvalid, point)
	}
	for _, reserved := range []string{"/proc", "/sys", "/dev"} {
		if point == reserved || strings.HasPrefix(point, reserved+"/") {
			return text.Invalid(field, text.MountPointReserved, point)
		}
	}

	if seen[point] {
		return text.Invalid(field, text.MountPointTaken, point)
	}
	seen[point] = true
	return nil
}

// checkNixosMountPoint is checkMountPoint for a path that becomes part of a Nix expression.
func checkNixosMountPoint(field, point string, seen map[string]bool) *logv1.Error {
	return firstError(checkMountPoint(field, point, seen), checkPath(field, point))
}

// isGuestPath reports whether the agent of a guest can mount something at a path. No shell reads that path.
func isGuestPath(p string) bool {
	return isCleanPath(p) && p != "/" && consistsOf(p, unicode.IsGraphic)
}

// isAbsolutePath reports whether a path is absolute, and not too long.
func isAbsolutePath(p string) bool { return path.IsAbs(p) && len(p) <= maxHostPath }

// isCleanPath is like isAbsolutePath, but also requires the shortest form.
func isCleanPath(p string) bool { return isAbsolutePath(p) && path.Clean(p) == p }

// isWithin reports whether a path is dir, or is below it.
func isWithin(path, dir string) bool { return strings.HasPrefix(path+"/", dir+"/") }
