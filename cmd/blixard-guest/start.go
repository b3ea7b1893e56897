//go:build linux && amd64

package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// mountAll mounts the virtual file systems, and continues after a failure, so that the guest can
// still report it on the console.
func mountAll() error {
	var errs []error
	for _, m := range []struct{ kind, dir string }{
		{"proc", "/proc"}, {"sysfs", "/sys"}, {"devtmpfs", "/dev"}, {"devpts", "/dev/pts"}, {"tmpfs", "/run"},
	} {
		_ = os.Mkdir(m.dir, 0o755) // most exist
		if err := unix.Mount(m.kind, m.dir, m.kind, 0, ""); err != nil && !errors.Is(err, unix.EBUSY) {
			errs = append(errs, fmt.Errorf("mount %s: %w", m.dir, err))
		}
	}
	return errors.Join(errs...)
}

// openConsole opens the console with blocking writes. The fallback is standard output, which may be
// closed.
func openConsole() *console {
	for _, path := range []string{"/dev/console", "/dev/ttyS0"} {
		if fd, err := unix.Open(path, unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC, 0); err == nil {
			return &console{os.NewFile(uintptr(fd), path)}
		}
	}
	return &console{os.Stdout}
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
