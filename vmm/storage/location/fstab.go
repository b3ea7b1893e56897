package location

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/blixard/blixard/vmm/procfile"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// Fstab is the file in which a machine lists the file systems that it expects.
const Fstab = "/etc/fstab"

// FindUnmounted returns a mount point of Fstab that has nothing mounted, and that is a path or contains it; or "". The
// path must have no links.
func FindUnmounted(path string) (string, error) {
	content, err := os.ReadFile(Fstab)
	if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fs.ErrPermission) {
		return "", err
	}

	for line := range strings.Lines(string(content)) {
		fields := strings.Fields(line) // SOURCE POINT ...
		if len(fields) < 2 || strings.HasPrefix(fields[0], "#") || fields[0] == fields[1] {
			continue
		}
		point := filepath.Clean(procfile.UnescapePath(fields[1]))
		if !filepath.IsAbs(point) || !hostfs.IsWithin(path, point) {
			continue
		}

		isMounted, err := IsMounted(point)
		if err != nil {
			return "", err
		}
		if !isMounted {
			return point, nil
		}
	}
	return "", nil
}
