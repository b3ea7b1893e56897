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

	if files := filesToLoad(string(dependencies), name); files != nil {
		return files, nil
	}

	for _, module := range modulesWithAlias(dir, name) {
		files = append(files, filesToLoad(string(dependencies), module)...)
	}
	if files == nil && !isBuiltIn(dir, name) {
		return nil, fmt.Errorf("the kernel has no module %s", name)
	}
	return files, nil
}

// filesToLoad returns the files for a module in load order, or nil. dependencies is the content of modules.dep.
func filesToLoad(dependencies, module string) (files []string) {
	for line := range strings.Lines(dependencies) {
		file, others, _ := strings.Cut(line, ":")
		if !isFileOf(file, module) {
			continue
		}

		needed := strings.Fields(others) // the last one is loaded first
		slices.Reverse(needed)
		files = append(files, needed...)
		files = append(files, file)
	}
	return files
}

func modulesWithAlias(dir fs.FS, alias string) (modules []string) {
	table, _ := fs.ReadFile(dir, "modules.alias") // without it, no module has an alias
	for line := range strings.Lines(string(table)) {
		fields := strings.Fields(line) // alias PATTERN MODULE
		if len(fields) != 3 {
			continue
		}
		pattern := underscored(fields[1])
		if matches, _ := path.Match(pattern, alias); matches {
			modules = append(modules, fields[2])
		}
	}
	return modules
}

func isBuiltIn(dir fs.FS, module string) bool {
	list, _ := fs.ReadFile(dir, "modules.builtin") // a kernel need not have it
	for file := range strings.FieldsSeq(string(list)) {
		if isFileOf(file, module) {
			return true
		}
	}
	return false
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
	table, readErr := os.ReadFile(path.Join(dir, "modules.devices"))
	for line := range strings.Lines(string(table)) {
		createDevice(line)
	}

	// These may also be built in, and then exist without the list.
	for _, name := range []string{"/dev/net/tun", "/dev/fuse"} {
		_ = unix.Chmod(name, 0o666) // as with udev; a kernel may lack them
	}

	if readErr != nil {
		return fmt.Errorf("read the list of devices: %w", readErr)
	}
	return nil
}

// createDevice creates the device of a line "MODULE NAME cMAJOR:MINOR". fmt.Sscanf would be slow under emulation.
func createDevice(line string) {
	fields := strings.Fields(line)
	if len(fields) != 3 {
		return
	}
	name := fields[1]
	numbers, isCharacterDevice := strings.CutPrefix(fields[2], "c")
	if !isCharacterDevice {
		return
	}

	majorText, minorText, _ := strings.Cut(numbers, ":")
	major, _ := strconv.Atoi(majorText) // package hostkernel has written the numbers
	minor, _ := strconv.Atoi(minorText)
	device := unix.Mkdev(uint32(major), uint32(minor))

	if parent, _, nested := strings.Cut(name, "/"); nested {
		_ = unix.Mkdir("/dev/"+parent, 0o755) // may exist
	}
	_ = unix.Mknod("/dev/"+name, unix.S_IFCHR|0o600, int(device)) // may exist
}
