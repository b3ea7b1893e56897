package container

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/boot"
)

// The names of the disks that serve all containers.
const (
	writableLayerDisk = "writable-layer"
	modulesDisk       = "kernel-modules"
)

// Guest has the mounts and the namespaces that outlive the starts of containers. Its methods may be called concurrently.
type Guest struct {
	config *Config
	params boot.Params
	warn   func(container string, err error)
	proc   *os.File // the agent's /proc, for threads with another root directory
	lastID atomic.Uint64

	// Only NewGuest changes the other fields.
	devices        map[string]string // by disk
	sources        map[string]error  // the result of each mount, by Mount.sourceDir
	containers     map[string]*containerState
	restoreReserve func()

	hasOfferedModules bool
}

// containerState is what one container keeps between its starts.
type containerState struct {
	root    *overlay
	network *os.File // only in a pod, for the owner
	ipc     *os.File // only for an owner that shares it: otherwise each start has new IPC objects
	err     error    // prevents each start
}

// NewGuest mounts all disks and shares. devices is the result of Placeholders.Replace, or nil. A failure that affects only
// some containers is returned by their starts. Problems that need not stop a program go to warn: a container must start, so
// that its user can repair it.
func NewGuest(config *Config, params boot.Params, devices map[string]string, warn func(container string, err error)) (*Guest, error) {
	proc, err := os.OpenFile("/proc", unix.O_PATH, 0)
	if err != nil {
		return nil, err
	}
	g := &Guest{
		config:     config,
		params:     params,
		warn:       warn,
		proc:       proc,
		devices:    devices,
		sources:    map[string]error{},
		containers: map[string]*containerState{},
	}

	if err := g.mountLayerDisk(); err != nil {
		return nil, fmt.Errorf("prepare the writable layer: %w", err)
	}
	for _, c := range config.Containers {
		root, err := g.mountRoot(c)
		g.containers[c.Name] = &containerState{root: root, err: err}
	}

	g.offerModulesOnce() // the disks appear together, and the others have been found

	for _, c := range config.Containers {
		m := g.containers[c.Name]
		m.err = cmp.Or(m.err, g.mountSourcesOf(c))
	}
	if config.IsPod() {
		if err := g.preparePod(); err != nil {
			return nil, fmt.Errorf("prepare the pod: %w", err)
		}
	}
	return g, nil
}

// offerModulesOnce makes the kernel's modules available, if their disk has appeared.
func (g *Guest) offerModulesOnce() {
	device, hasAppeared := g.devices[modulesDisk]
	if !hasAppeared || g.hasOfferedModules {
		return
	}

	g.hasOfferedModules = true
	if err := offerModules(device); err != nil {
		g.warn("", err)
	}
}

// nextID returns a number for the name of a directory.
func (g *Guest) nextID() string { return strconv.FormatUint(g.lastID.Add(1), 10) }

// diskTimeout is how long a disk may take to appear.
const diskTimeout = 10 * time.Second

// findDisk waits for the disk with a name, and returns its device.
func (g *Guest) findDisk(name string) (string, error) {
	deadline := time.Now().Add(diskTimeout)
	for pause := time.Duration(0); g.devices[name] == ""; pause = 5 * time.Millisecond {
		if time.Now().After(deadline) {
			return "", fmt.Errorf("this machine has no disk %q, and %d others", name, len(g.devices))
		}
		time.Sleep(pause)
		g.devices = g.params.ListDisks(os.DirFS("/sys/block"))
	}
	return g.devices[name], nil
}

func (g *Guest) mountSourcesOf(c *Container) error {
	for _, disk := range c.RawDisks {
		device, err := g.findDisk(disk.Name)
		if err != nil {
			return err
		}
		scanPartitions(device)
	}

	for _, m := range c.Mounts {
		if err := g.mountSource(m); err != nil {
			return m.mountError(err)
		}
	}
	return nil
}

// mountSource mounts the disk or the share of m, if it has one, for all containers. A repetition returns the same result.
func (g *Guest) mountSource(m Mount) error {
	dir := m.sourceDir()
	if _, isDone := g.sources[dir]; !isDone && dir != "" {
		g.sources[dir] = g.mountNewSource(m, dir)
	}
	return g.sources[dir]
}

func (g *Guest) mountNewSource(m Mount, dir string) error {
	uses := g.usesOf(dir)
	if m.Share != "" {
		if areReadOnly(uses) {
			return mountAt(m.Share, dir, "virtiofs", unix.MS_RDONLY, "")
		}
		return mountAt(m.Share, dir, "virtiofs", 0, "")
	}

	device, err := g.findDisk(m.Disk)
	if err != nil {
		return err
	}
	if m.Content {
		if err := mountAt(device, dir, "erofs", unix.MS_RDONLY, ""); err != nil {
			return err
		}
		return g.addMountPoints(dir)
	}

	for i := range uses {
		uses[i].seed, err = g.seedOf(uses[i])
		if err != nil {
			return err
		}
	}
	return withFault(mountVolume(device, dir, uses), m.Volume)
}

// use is one mount of a disk or a share.
type use struct {
	Mount
	container *Container
	seed      *seed // of a volume; may be nil
}

// usesOf returns the mounts with a sourceDir, in the order of the containers.
func (g *Guest) usesOf(dir string) (uses []use) {
	for _, c := range g.config.Containers {
		for _, m := range c.Mounts {
			if m.sourceDir() == dir {
				uses = append(uses, use{Mount: m, container: c})
			}
		}
	}
	return uses
}

func areReadOnly(uses []use) bool {
	return !slices.ContainsFunc(uses, func(u use) bool { return !u.ReadOnly })
}

func (g *Guest) preparePod() error {
	if err := createPodCgroup(len(g.config.Containers)); err != nil {
		return err
	}

	return inThread(func() error {
		for _, c := range g.config.Containers {
			if err := errors.Join(g.createNetwork(c), g.createSharedIPC(c)); err != nil {
				return err
			}
		}
		return nil
	})
}

func (g *Guest) createNetwork(c *Container) (err error) {
	if c.NetworkOf != c.Name {
		return nil
	}
	g.containers[c.Name].network, err = g.createNamespace(networkNamespace)
	if err != nil {
		return err
	}
	return setSysctls(networkSysctls)
}

func (g *Guest) createSharedIPC(c *Container) (err error) {
	sharesIt := func(other *Container) bool { return other != c && other.IPCOf == c.Name }
	if !slices.ContainsFunc(g.config.Containers, sharesIt) {
		return nil
	}
	g.containers[c.Name].ipc, err = g.createNamespace(ipcNamespace)
	if err != nil {
		return err
	}
	return c.mountShm(filepath.Join(shmDir, c.Name))
}

// Network returns the network namespace of a container of a pod.
func (g *Guest) Network(c *Container) *os.File { return g.containers[c.NetworkOf].network }

// InNetwork calls do in the network namespace of a container, with the agent's files.
func (g *Guest) InNetwork(c *Container, do func() error) error {
	if !c.InPod() {
		return do()
	}
	return inThread(func() error {
		if err := enterNamespace(g.Network(c)); err != nil {
			return err
		}
		return do()
	})
}

// CloseVolumes empties the journals of the volumes, because a read-only disk can't replay one. All programs must have ended.
func (g *Guest) CloseVolumes() {
	for _, c := range g.config.Containers {
		for _, m := range c.Mounts {
			if m.isVolume() {
				// Unlike an unmount, this also works while a namespace is left. A failure is no worse than a power cut.
				_ = unix.Mount("", m.sourceDir(), "", unix.MS_REMOUNT|unix.MS_RDONLY, "")
			}
		}
	}
}
