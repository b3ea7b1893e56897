package executor

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/executor/isolate"
	"github.com/blixard/blixard/vmm/shim/shimproc"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage/hostfs"
	"github.com/blixard/blixard/vmm/storage/location"
)

// Invariant: a start, an import, a backup and a restore use a path of a VM only at the location that the VM has used before,
// or that a user has accepted. Package location has the model.
//
// Suppose that db shares /tank/db, and the host boots without /tank. systemd-tmpfiles creates the directory, but in the root
// file system. So db waits, and its backups lack the share, until /tank is mounted.
//
// The host keeps the locations in STATE/locations, with one file for each name of a VM. The file outlasts the VM, as the data
// do, because a user may well delete and deploy again a VM that does not start.

// knownLocation is where a path of a VM has led.
type knownLocation struct {
	location.Location
	// Unmounted is the mount point of /etc/fstab that a user has chosen to do without, or "".
	Unmounted string `json:"unmounted,omitempty"`
	// IsWrong reverses the meaning: the guest has used another location, which is unknown. See learnLocations.
	IsWrong bool `json:"wrong,omitempty"`
}

// errNotMounted marks the refusals that a mount can end.
var errNotMounted = errors.New("its file system may not be mounted")

func (l layout) locationsDir() string { return filepath.Join(l.state, "locations") }

func (l layout) locationsOf(vmName string) string {
	return filepath.Join(l.locationsDir(), hostfs.ShortHash(32, vmName)+".json")
}

// readLocations returns the locations of a VM by their paths.
func (h *Host) readLocations(vmName string) (map[string]knownLocation, error) {
	known := map[string]knownLocation{}
	content, err := os.ReadFile(h.paths.locationsOf(vmName))
	if errors.Is(err, fs.ErrNotExist) {
		return known, nil
	}
	if err != nil {
		return nil, err
	}

	if err := json.Unmarshal(content, &known); err != nil {
		return nil, fmt.Errorf("read %s: %w", h.paths.locationsOf(vmName), err)
	}
	return known, nil
}

// storeLocation durably sets the location of one path.
func (h *Host) storeLocation(vmName, path string, at knownLocation) error {
	h.locationsMu.Lock()
	defer h.locationsMu.Unlock()

	known, err := h.readLocations(vmName)
	if err != nil || known[path] == at {
		return err
	}
	known[path] = at

	content, err := json.Marshal(known)
	if err != nil {
		return err
	}
	return durable.WriteFileWithParents(h.paths.locationsOf(vmName), content, 0o600)
}

// withoutLinks resolves the links in a path, as far as the daemon may see it.
func withoutLinks(path string) string {
	if resolved, err := isolate.ResolveExisting(path); err == nil {
		return resolved
	}
	return path
}

// hasLocation reports whether the invariant covers a path. A host creates /run again at each boot, each host has its own
// Nix store and devices, and a shared path has its marker.
func (h *Host) hasLocation(path string) bool {
	isData := func(name string) bool {
		return bootspec.IsDataPath(name) && !bootspec.Within(name, []string{"/run", "/dev"})
	}
	return isData(path) && !bootspec.Within(path, h.cfg.SharedPaths) && isData(withoutLinks(path))
}

// locate returns where a path leads now.
func locate(path string) (knownLocation, error) {
	at, err := location.Of(path)
	if err != nil {
		return knownLocation{}, err
	}
	unmounted, err := location.FindUnmounted(withoutLinks(path))
	return knownLocation{Location: at, Unmounted: unmounted}, err
}

// checkLocation returns an error unless a VM may use a path where that leads now. isKnown reports whether the VM has a
// location for the path, or needs none.
func (h *Host) checkLocation(vmName, path string) (isKnown bool, _ error) {
	if !h.hasLocation(path) {
		return true, nil
	}
	known, err := h.readLocations(vmName)
	if err != nil {
		return false, err
	}
	before, isKnown := known[path]
	if !isKnown { // see pathsOfInstance
		before, isKnown = known[withoutLinks(path)]
	}

	now, err := locate(path)
	switch {
	case err != nil: // as with a FUSE server that has ended
		return isKnown, fmt.Errorf("%w, so %w", err, errNotMounted)
	case before.IsWrong && now.Location == before.Location:
		return isKnown, refuseLocation(vmName, path, "does not lead to the files that the guest has used")
	case isKnown && !before.IsWrong && now.Location != before.Location:
		return isKnown, refuseLocation(vmName, path, "no longer leads to the same files (%s)", location.DescribeChange(before.Location, now.Location))
	case now.Unmounted != "" && now.Unmounted != before.Unmounted:
		return isKnown, refuseLocation(vmName, path, "is on %s, although %s has an entry for %s", now.FileSystem(), location.Fstab, now.Unmounted)
	}
	return isKnown, nil
}

func refuseLocation(vmName, path, format string, args ...any) error {
	err := fmt.Errorf("%s %s, so %w", path, fmt.Sprintf(format, args...), errNotMounted)
	if vmName == "" { // the VM does not exist yet
		return advice.MountPath.For(err)
	}
	return advice.MountOrAccept.For(err, vmName, path)
}

// mayBeBareMountPoint reports whether a path is a directory without files, on which nothing is mounted.
func mayBeBareMountPoint(path string) bool {
	if _, err := os.Stat(path); err != nil || containsFile(path) {
		return false
	}
	isMounted, _ := location.IsMounted(withoutLinks(path)) // checkLocation has reported a fault
	return !isMounted
}

// emptyOriginal describes a share of a take-over for which mayBeBareMountPoint holds. The host has never seen that share,
// but the original has used it.
const emptyOriginal = "has no files, although the original VM has used it"

// checkLocations refuses a start unless each share and image of a built assignment is at its location.
func (h *Host) checkLocations(assignment *logv1.Assignment) error {
	uses, err := usesOf(assignment)
	if err != nil {
		return err
	}

	missing := &missingDisks{}
	for _, use := range uses {
		isKnown, err := h.checkLocation(assignment.Name, use.Path)
		switch {
		case errors.Is(err, errNotMounted):
			missing.add(use.Path, err)
		case err != nil:
			return err
		case !isKnown && assignment.TakeOver != "" && mayBeBareMountPoint(use.Path):
			missing.add(use.Path, refuseLocation(assignment.Name, use.Path, emptyOriginal))
		}
	}
	return missing.orNil()
}

// recordLocations stores the locations of a start that has passed checkLocations, and has created its directories.
func (h *Host) recordLocations(assignment *logv1.Assignment) error {
	uses, err := usesOf(assignment)
	if err != nil {
		return err
	}

	// The preparations may have taken long, and a file system may have gone meanwhile.
	if err := h.checkLocations(assignment); err != nil {
		return err
	}
	for _, use := range uses {
		if err := h.AcceptShare(assignment.Name, use.Path); err != nil {
			return fmt.Errorf("record the file system of %s: %w", use.Path, err)
		}
	}
	return nil
}

// AcceptShare makes the present location of a path the one that a VM expects. Any goroutine may call it.
func (h *Host) AcceptShare(vmName, path string) error {
	if !h.hasLocation(path) {
		return nil
	}
	now, err := locate(path)
	if err != nil {
		return err
	}
	return h.storeLocation(vmName, path, now)
}

// learnLocations stores the locations of a live guest that release 0.1.0 has started.
//
// A path may have lost its file system since that start, and the kernel no longer describes such a mount. So the host asks
// only whether the guest holds what the path leads to now. If not, the VM may later use any location except that one.
func (v *vm) learnLocations() error {
	known, err := v.h.readLocations(v.rec.Name)
	if err != nil {
		return err
	}
	paths := slices.DeleteFunc(v.pathsOfInstance(), func(path string) bool {
		_, isKnown := known[path]
		return isKnown || !v.h.hasLocation(path)
	})
	if len(paths) == 0 {
		return nil
	}

	processes, err := driver.ReadProcessTree(v.paths.Run)
	if err != nil {
		return err
	}
	uses := location.UsesOf(processes.PIDs())
	for _, path := range paths {
		now, err := locate(path)
		if err != nil {
			return err
		}

		// A server of shares that can't be inspected proves nothing against a directory with files.
		now.IsWrong = !uses.Include(path, now.Location) && (uses.HasOwnMounts() || !containsFile(path))
		if now.IsWrong {
			now.Unmounted = ""
		}
		if err := v.h.storeLocation(v.rec.Name, path, now); err != nil {
			return err
		}
	}
	return nil
}

// pathsOfInstance returns the shares and images that the live instance has on the host. Only the start file shows the shares
// of an image VM, and it has them without their links.
func (v *vm) pathsOfInstance() (paths []string) {
	for _, path := range v.rec.Paths {
		if !bootspec.Within(path.Path, []string{v.h.paths.state, v.h.volumes.Dir()}) {
			paths = append(paths, path.Path)
		}
	}

	start, err := vmdir.ReadStart(v.paths.Run)
	if err != nil || start.Steps == nil {
		return paths
	}
	for _, step := range start.Steps.Sidecars {
		if share, isShare := shimproc.ShareOfStep(step); isShare {
			paths = append(paths, share.Source)
		}
	}
	return paths
}
