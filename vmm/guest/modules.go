package guest

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"
)

// Module is a kernel module, not compressed.
type Module struct {
	Name string // as in its file's name, without .ko
	Data []byte
}

// loadOrder has every module after those it needs. The list must work
// without modules.dep, because a kernel package that was unpacked and not
// installed has none.
var loadOrder = []string{
	"virtio_ring", "virtio",
	"virtio_mmio",                                                  // QEMU microvm, Firecracker
	"virtio_pci_modern_dev", "virtio_pci_legacy_dev", "virtio_pci", // q35, cloud-hypervisor
	"virtio_console",  // the agent's port
	"button", "evdev", // the power button
	"virtio_blk",
	"failover", "net_failover", "virtio_net", "ipv6",
	"virtio_balloon",
	"virtio-rng",
	"vsock", "vmw_vsock_virtio_transport_common", "vmw_vsock_virtio_transport",
	"fuse", "virtiofs",
	"pvpanic", "pvpanic-mmio", "pvpanic-pci",
	"crc32c_generic", "libcrc32c", "crc16", "mbcache", "jbd2", "ext4", "lz4_decompress", "erofs", "overlay", // container images
}

// ErrNoModules means that a directory contains no module that a guest needs.
var ErrNoModules = errors.New("no virtio module found")

// FindModules finds, anywhere below dir, the modules that a guest needs, in
// load order. Modules that are missing are left out, as they may be built in.
// Compressed ones (.ko.gz, .ko.xz, .ko.zst) are unpacked here, since only newer
// kernels can do it themselves.
func FindModules(dir fs.FS) ([]Module, error) {
	paths, err := ModulePaths(dir, ".")
	if err != nil {
		return nil, fmt.Errorf("find kernel modules: %w", err)
	}

	var found []Module
	for _, name := range withDependencies(dir, loadOrder) {
		file, ok := paths[canonicalName(name)]
		if !ok {
			continue
		}
		data, err := ReadModule(dir, file)
		if err != nil {
			return nil, fmt.Errorf("read kernel module %s: %w", file, err)
		}
		found = append(found, Module{Name: name, Data: data})
	}
	if len(found) == 0 {
		return nil, fmt.Errorf("find kernel modules: %w: want a directory such as lib/modules/6.1.0-1-cloud-amd64", ErrNoModules)
	}
	return found, nil
}

// ModulePaths returns the paths of the modules below a directory, by their names with _ for -. The search
// follows links, which NixOS has there, except those to the sources of the kernel.
func ModulePaths(root fs.FS, dir string) (map[string]string, error) {
	paths := map[string]string{}
	queue := []string{dir}
	for len(queue) > 0 {
		current := queue[0]
		queue = queue[1:]
		entries, err := fs.ReadDir(root, current)
		if err != nil {
			return nil, err
		}

		for _, entry := range entries {
			if entry.Name() == "build" || entry.Name() == "source" {
				continue
			}
			file := path.Join(current, entry.Name())
			info, err := fs.Stat(root, file)
			if err != nil {
				continue // such as a broken link
			}

			if info.IsDir() {
				queue = append(queue, file)
				continue
			}
			isModule := strings.Contains(entry.Name(), ".ko")
			if name := ModuleName(file); isModule && paths[name] == "" { // the first file with a name counts
				paths[name] = file
			}
		}
	}
	return paths, nil
}

// withDependencies inserts before each module those that modules.dep lists for it.
func withDependencies(dir fs.FS, names []string) (all []string) {
	table, _ := fs.ReadFile(dir, "modules.dep") // a package that was only unpacked has none
	needs := map[string][]string{}
	for line := range strings.Lines(string(table)) {
		module, others, _ := strings.Cut(line, ":")
		needs[ModuleName(module)] = strings.Fields(others)
	}

	added := map[string]bool{}
	add := func(name string) {
		if !added[canonicalName(name)] {
			added[canonicalName(name)] = true
			all = append(all, name)
		}
	}
	for _, name := range names {
		for _, file := range slices.Backward(needs[canonicalName(name)]) { // a line has indirect dependencies, too
			add(ModuleName(file))
		}
		add(name)
	}
	return all
}

// ModuleName returns the name of the module in a file, with _ for -.
func ModuleName(file string) string {
	name, _, _ := strings.Cut(path.Base(file), ".ko")
	return canonicalName(name)
}

func canonicalName(name string) string { return strings.ReplaceAll(name, "-", "_") }

// ReadModule returns the content of a module's file, not compressed.
func ReadModule(dir fs.FS, p string) ([]byte, error) {
	file, err := dir.Open(p)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	var module bytes.Buffer
	if err := unpackELF(&module, file); err != nil {
		return nil, err
	}
	return module.Bytes(), nil
}
