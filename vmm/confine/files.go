package confine

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/landlock-lsm/go-landlock/landlock"
)

// LimitFiles lets all threads open only the files of the rules and of the resolver, as far as the kernel has Landlock.
// That protects the keys of a daemon whose user the process keeps.
func LimitFiles(rules ...landlock.Rule) error {
	rules = append(rules, landlock.ROFiles(resolverDirs()...))
	if err := landlock.V5.BestEffort().RestrictPaths(rules...); err != nil {
		return fmt.Errorf("limit the files with Landlock: %w", err)
	}
	return nil
}

// resolverDirs returns the directories in which resolv.conf and hosts may be. A rule for such a file would end with its next replacement.
func resolverDirs() (dirs []string) {
	candidates := []string{"/etc", "/nix/store", "/run/systemd/resolve", "/run/NetworkManager", "/run/resolvconf"}
	for _, link := range []string{"/etc/resolv.conf", "/etc/hosts"} {
		if target, err := filepath.EvalSymlinks(link); err == nil {
			candidates = append(candidates, filepath.Dir(target))
		}
	}

	for _, dir := range candidates {
		if _, err := os.Stat(dir); err == nil {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}
