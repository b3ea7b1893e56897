// Package modprobe loads kernel modules in a guest, whose image rarely has a modprobe of its own.
//
// The modules are not compressed. Their directory has the text files of depmod(8), which package hostkernel writes.
package modprobe

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Name is the name under which the kernel calls the agent.
const Name = "modprobe"

// Load loads modules by their names or aliases, each after those that it depends on.
func Load(dir string, names ...string) error {
	var errs []error
	for _, name := range names {
		files, err := Resolve(os.DirFS(dir), name)
		errs = append(errs, err)
		for _, file := range files {
			errs = append(errs, loadFile(path.Join(dir, file)))
		}
	}
	return errors.Join(errs...)
}

// Resolve returns the files of the modules with a name or an alias, in the order in which they must be loaded.
// A module that is built into the kernel has none.
func Resolve(dir fs.FS, name string) (files []string, err error) {
	name = underscored(name)
	dependencies, err := fs.ReadFile(dir, "modules.dep")
	if err != nil {
		return nil, fmt.Errorf("look up the module %s: %w", name, err)
	}

	add := func(module string) {
		for line := range strings.Lines(string(dependencies)) {
			if file, others, _ := strings.Cut(line, ":"); isFileOf(file, module) {
				needed := strings.Fields(others)
				slices.Reverse(needed)
				files = append(files, needed...)
				files = append(files, file)
			}
		}
	}
	add(name)
	if files != nil {
		return files, nil
	}

	aliases, _ := fs.ReadFile(dir, "modules.alias")
	for line := range strings.Lines(string(aliases)) {
		fields := strings.Fields(line) // alias PATTERN MODULE
		if len(fields) != 3 {
			continue
		}
		if matches, _ := path.Match(underscored(fields[1]), name); matches {
			add(fields[2])
		}
	}

	builtin, _ := fs.ReadFile(dir, "modules.builtin")
	isWanted := func(file string) bool { return isFileOf(file, name) }
	if files == nil && !slices.ContainsFunc(strings.Fields(string(builtin)), isWanted) {
		return nil, fmt.Errorf("the kernel has no module %s", name)
	}
	return files, nil
}

func underscored(name string) string { return strings.ReplaceAll(name, "-", "_") }

func isFileOf(file, module string) bool {
	name := strings.TrimSuffix(path.Base(file), ".ko")
	return len(name) == len(module) && underscored(name) == module
}

func loadFile(file string) error {
	module := underscored(strings.TrimSuffix(path.Base(file), ".ko"))
	state, _ := os.ReadFile("/sys/module/" + module + "/initstate")
	if string(state) == "live\n" {
		return nil // the kernel would verify the whole file before it finds that out
	}

	f, err := os.Open(file)
	if err != nil {
		return fmt.Errorf("load the module %s: %w", module, err)
	}
	defer f.Close()
	if err := unix.FinitModule(int(f.Fd()), "", 0); err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("load %s: %w", path.Base(file), err)
	}
	return nil
}

// CreateDevices creates the devices whose first use loads their module, such as /dev/net/tun.
// Their list is not named modules.devname, because systemd would then need kmod, which few images have.
func CreateDevices(dir string) error {
	table, err := os.ReadFile(path.Join(dir, "modules.devices"))
	for line := range strings.Lines(string(table)) {
		f := strings.Fields(line) // MODULE NAME cMAJOR:MINOR; fmt.Sscanf is slow under emulation
		if len(f) != 3 || f[2][0] != 'c' {
			continue
		}
		first, second, _ := strings.Cut(f[2][1:], ":")
		major, _ := strconv.Atoi(first) // package hostkernel has written the numbers
		minor, _ := strconv.Atoi(second)
		if parent, _, nested := strings.Cut(f[1], "/"); nested {
			_ = unix.Mkdir("/dev/"+parent, 0o755) // may exist
		}
		_ = unix.Mknod("/dev/"+f[1], unix.S_IFCHR|0o600, int(unix.Mkdev(uint32(major), uint32(minor)))) // may exist
	}

	for _, name := range []string{"/dev/net/tun", "/dev/fuse"} {
		_ = unix.Chmod(name, 0o666) // as with udev; a kernel may lack them
	}
	if err != nil {
		return fmt.Errorf("read the list of devices: %w", err)
	}
	return nil
}
