package container

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
)

// The only container of a VM has its writable layers in the root of their disk, and the others below these directories.
const (
	podLayersDir    = layerDir + "/containers"
	oneOffLayersDir = layerDir + "/one-offs"
)

// overlay is the root directory of a container.
type overlay struct {
	dir string
	// isUsed is set if an earlier boot had the same writable layer, and hasRun if the container was started with it.
	isUsed, hasRun bool
}

// mountLayerDisk mounts the disk of all writable layers, and releases its reserve until the first sandbox exists.
func (g *Guest) mountLayerDisk() error {
	device, err := g.findDisk(writableLayerDisk)
	if err != nil {
		return err
	}
	g.offerModulesOnce() // for the trial after a crash
	if err := mountExt4(device, layerDir); err != nil {
		return withFault(err, "")
	}
	layer, err := os.Open(layerDir)
	if err != nil {
		return err
	}

	releaseReserve(device, layerDir)
	g.restoreReserve = sync.OnceFunc(func() { restoreReserve(device, layer) })
	if _, err := os.Lstat(oneOffLayersDir); err == nil {
		_ = os.RemoveAll(oneOffLayersDir) // left by a power cut; the next boot tries again
	}
	return nil
}

// mountRoot mounts the root directory that all starts of a container share.
func (g *Guest) mountRoot(c *Container) (*overlay, error) {
	if err := g.mountSource(Mount{Disk: c.Image, Content: true}); err != nil {
		return nil, err
	}

	layers := layerDir
	if c.InPod() {
		layers = filepath.Join(podLayersDir, c.Name)
	}
	upper, work := chooseWritableLayer(layers, c.WritableLayers, func(err error) { g.warn(c.Name, err) })
	return g.mountOverlay(c, upper, work)
}

func (g *Guest) mountOverlay(c *Container, upper, work string) (*overlay, error) {
	_, statErr := os.Stat(upper)
	_, namesErr := os.Lstat(upper + "/etc") // see writeStandardFiles
	root := &overlay{dir: filepath.Join(rootsDir, g.nextID()), isUsed: statErr == nil, hasRun: namesErr == nil}

	upperErr := os.MkdirAll(upper, 0o755)
	workErr := os.MkdirAll(work, 0o755)
	if err := errors.Join(upperErr, workErr); err != nil {
		return nil, fmt.Errorf("prepare the writable layer: %w", err)
	}

	options := "lowerdir=" + filepath.Join(disksDir, c.Image) + ",upperdir=" + upper + ",workdir=" + work
	return root, mountAt("overlay", root.dir, "overlay", 0, options)
}

// mountTemporaryRoot gives the sandbox a root directory with an empty writable layer, which Close deletes.
func (s *Sandbox) mountTemporaryRoot() error {
	if err := os.MkdirAll(oneOffLayersDir, 0o700); err != nil {
		return err
	}
	layer, err := os.MkdirTemp(oneOffLayersDir, "")
	if err != nil {
		return err
	}
	s.atClose(func() { _ = os.RemoveAll(layer) }) // or the next boot does

	s.root, err = s.guest.mountOverlay(s.Container, layer+"/upper", layer+"/work")
	if err != nil {
		return err
	}
	s.atClose(func() {
		_ = unix.Unmount(s.root.dir, unix.MNT_DETACH) // a lazy unmount works on a busy mount too
		_ = os.Remove(s.root.dir)
	})
	return nil
}

// chooseWritableLayer returns the directories of the first of some writable layers on a disk, and deletes the older layers that are not
// among them. A newer one stays: the cluster was restored from a backup that does not know it.
func chooseWritableLayer(disk string, layers []uint64, warn func(error)) (upper, work string) {
	if len(layers) == 0 {
		layers = []uint64{0}
	}

	entries, _ := os.ReadDir(disk) // the mount reports what matters
	for _, entry := range entries {
		kind, number, isLayer := parseLayerDir(entry.Name())
		if !isLayer || slices.Contains(layers, number) {
			continue
		}

		switch {
		case number < slices.Max(layers):
			if err := os.RemoveAll(filepath.Join(disk, entry.Name())); err != nil {
				warn(fmt.Errorf("delete an old writable layer: %w", err))
			}
		case kind == "upper": // one warning for the two directories
			warn(fmt.Errorf("the writable layer %d is newer than the spec of the VM, so its files are not visible", number))
		}
	}

	suffix := ""
	if layers[0] != 0 {
		suffix = fmt.Sprintf("-%d", layers[0])
	}
	return filepath.Join(disk, "upper"+suffix), filepath.Join(disk, "work"+suffix)
}

// parseLayerDir parses a name such as upper-3 or work-3. The directories of layer 0 have no number.
func parseLayerDir(name string) (kind string, number uint64, ok bool) {
	kind, digits, _ := strings.Cut(name, "-")
	if kind != "upper" && kind != "work" {
		return "", 0, false
	}
	if digits == "" {
		return kind, 0, true
	}
	number, err := strconv.ParseUint(digits, 10, 64)
	return kind, number, err == nil
}
