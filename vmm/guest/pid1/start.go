//go:build linux && amd64

package pid1

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// Mount mounts the virtual file systems, and returns the console and the kernel's command line. Errors
// are printed on the console.
func Mount() (out *Console, cmdline string) {
	mountErr := mountAll()
	MarkTime("agent started")

	out = openConsole()
	if mountErr != nil {
		out.Printf("error: %v", mountErr)
	}
	content, err := os.ReadFile("/proc/cmdline")
	if err != nil {
		out.Printf("error: %v", err)
	}
	return out, string(content)
}

// Start loads the kernel modules and sets the host name. The channel receives each request to shut
// down from now on. Errors are printed on the console.
func Start(out *Console, hostname string) <-chan Press {
	for _, err := range loadModules("/modules") {
		out.Printf("error: %v", err)
	}
	MarkTime("modules loaded")

	pressed := watchPowerButton()
	if err := setHostname(hostname); err != nil {
		out.Printf("error: %v", err)
	}
	return pressed
}

// mountAll mounts the virtual file systems, and continues after a failure, so that the guest can
// still report it on the console.
func mountAll() error {
	mounts := []struct{ kind, dir string }{
		{"proc", "/proc"},
		{"sysfs", "/sys"},
		{"devtmpfs", "/dev"},
		{"devpts", "/dev/pts"},
		{"tmpfs", "/run"},
	}

	var errs []error
	for _, m := range mounts {
		_ = os.Mkdir(m.dir, 0o755) // most exist
		if err := unix.Mount(m.kind, m.dir, m.kind, 0, ""); err != nil && !errors.Is(err, unix.EBUSY) {
			errs = append(errs, fmt.Errorf("mount %s: %w", m.dir, err))
		}
	}
	return errors.Join(errs...)
}

// loadModules loads the modules in dir, sorted by the names that the packer chose. Loading continues
// after a failure, because a module may refuse to load without its hardware.
func loadModules(dir string) []error {
	paths, err := filepath.Glob(filepath.Join(dir, "*.ko"))
	if err != nil {
		return []error{err}
	}

	var errs []error
	for _, p := range paths { // sorted
		if err := loadModule(p); err != nil {
			errs = append(errs, fmt.Errorf("load %s: %w", filepath.Base(p), err))
		}
	}
	return errs
}

func loadModule(path string) error {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)

	err = unix.FinitModule(fd, "", 0)
	if errors.Is(err, unix.EEXIST) || errors.Is(err, unix.ENODEV) {
		return nil // built in, or no matching device
	}
	return err
}
