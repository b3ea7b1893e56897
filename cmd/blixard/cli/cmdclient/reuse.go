package cmdclient

import "path"

// ReuseFlag is the flag of each command that can give a VM a path of its host.
type ReuseFlag struct {
	ReuseOriginal []string `sep:"none" placeholder:"PATH" help:"Use this path although an import has outdated it, or this new image or share in place of other data. Repeatable."`
}

// Originals returns the paths of the flag in their shortest form.
func (f ReuseFlag) Originals() []string { return CleanPaths(f.ReuseOriginal) }

// CleanPaths returns the shortest form of each path on a host.
func CleanPaths(paths []string) (clean []string) {
	for _, name := range paths {
		clean = append(clean, path.Clean(name))
	}
	return clean
}
