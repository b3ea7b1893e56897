package cmdclient

import "path"

// ReuseFlag is the flag of each command that can give a VM a path of its host.
type ReuseFlag struct {
	ReuseOriginal []string `sep:"none" placeholder:"PATH" help:"Use this path of the host although it was imported into a disk, and is out of date. Repeatable."`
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
