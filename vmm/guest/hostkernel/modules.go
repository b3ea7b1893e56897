package hostkernel

import (
	"bytes"
	"debug/elf"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/blixard/blixard/vmm/guest"
	"github.com/blixard/blixard/vmm/oci/erofs"
)

// Drivers for hardware are most of a kernel's modules, and a guest has no such hardware.
var (
	hardwareDriver = regexp.MustCompile(`(^|/)(drivers|sound|net/(wireless|mac80211|bluetooth|nfc))/`)
	softwareDriver = regexp.MustCompile(
		`(^|/)drivers/(md/|vhost/|virtio/|block/([^/]*$|zram/|drbd/)|nvme/host/|net/([^/]*$|(wireguard|ovpn|ipvlan|vxlan|bonding|team|ppp|slip)/))`)
)

// moduleDisk builds the file system that package modprobe reads. The indexes come from the modules themselves, because
// a kernel package that was only unpacked has none.
type moduleDisk struct {
	dir     fs.FS
	paths   map[string]string // of all modules in dir, by their names
	writer  *erofs.Writer
	root    *erofs.Inode
	needs   map[string][]string // the files of each added module and its dependencies; the last one is loaded first
	aliases []moduleAlias
	devices strings.Builder
}

// moduleAlias is one line of modules.alias.
type moduleAlias struct{ pattern, module string }

// packModules writes an EROFS file system with the modules in a directory, except drivers for hardware.
func packModules(out erofs.File, dir fs.FS) error {
	paths, err := guest.ModulePaths(dir, ".")
	if err != nil {
		return err
	}

	disk := &moduleDisk{
		dir:    dir,
		paths:  paths,
		writer: erofs.NewWriter(out),
		root:   newDirectory(),
		needs:  map[string][]string{},
	}
	for _, name := range slices.Sorted(maps.Keys(paths)) {
		if drivesHardware(paths[name]) {
			continue
		}
		if err := disk.addModule(name); err != nil {
			return fmt.Errorf("module %s: %w", name, err)
		}
	}

	if err := disk.addIndexes(); err != nil {
		return err
	}
	return disk.writer.Finish(disk.root, [16]byte{})
}

func drivesHardware(modulePath string) bool {
	return hardwareDriver.MatchString(modulePath) && !softwareDriver.MatchString(modulePath)
}

// addModule adds a module and those that it depends on, unless it has been added or does not exist.
func (d *moduleDisk) addModule(name string) error {
	source := d.paths[name]
	isAdded := d.needs[name] != nil
	if isAdded || source == "" {
		return nil
	}

	// A stray file must not make the kernel unusable.
	data, err := guest.ReadModule(d.dir, source)
	if err != nil {
		return nil
	}
	info := readModinfo(data)
	if info == nil {
		return nil
	}

	file := source[:strings.LastIndex(source, ".ko")] + ".ko" // without the suffix of a compression
	d.needs[name] = []string{file}                            // before the recursion, so that a cycle of dependencies ends
	depends := strings.Join(info["depends"], ",")
	needed, err := d.addDependencies(strings.Split(depends, ","))
	if err != nil {
		return err
	}
	d.needs[name] = append(d.needs[name], needed...)

	d.addAliases(name, info["alias"])
	return d.addFile(file, data)
}

// addDependencies adds modules, and returns their files and those that they need. The last one is loaded first.
func (d *moduleDisk) addDependencies(names []string) ([]string, error) {
	var files []string // in load order until the end
	for _, name := range names {
		name = guest.ModuleName(name)
		if err := d.addModule(name); err != nil {
			return nil, err
		}
		for _, file := range slices.Backward(d.needs[name]) {
			if !slices.Contains(files, file) {
				files = append(files, file)
			}
		}
	}

	slices.Reverse(files)
	return files, nil
}

// addAliases records the aliases of a module, and its device if they give both a name and numbers.
func (d *moduleDisk) addAliases(name string, aliases []string) {
	var device, numbers string
	for _, alias := range aliases {
		var major, minor int
		if _, err := fmt.Sscanf(alias, "char-major-%d-%d", &major, &minor); err == nil {
			numbers = fmt.Sprintf("c%d:%d", major, minor)
		} else if rest, ok := strings.CutPrefix(alias, "devname:"); ok {
			device = rest
		}
		d.aliases = append(d.aliases, moduleAlias{pattern: alias, module: name})
	}

	if device != "" && numbers != "" {
		fmt.Fprintf(&d.devices, "%s %s %s\n", name, device, numbers)
	}
}

// readModinfo returns the values that modinfo(8) shows for a module, or nil for another file.
func readModinfo(module []byte) map[string][]string {
	f, err := elf.NewFile(bytes.NewReader(module))
	if err != nil {
		return nil
	}
	section := f.Section(".modinfo")
	if section == nil {
		return nil
	}
	text, err := section.Data()
	if err != nil {
		return nil
	}

	info := map[string][]string{}
	for entry := range strings.SplitSeq(string(text), "\x00") {
		key, value, _ := strings.Cut(entry, "=")
		info[key] = append(info[key], value)
	}
	return info
}

// addIndexes adds the text files that the agent and BusyBox read, and the binary ones of kmod.
func (d *moduleDisk) addIndexes() error {
	var dependencyText, aliasText bytes.Buffer
	var dependencies, aliases, builtins trie
	for _, name := range slices.Sorted(maps.Keys(d.needs)) {
		file := d.needs[name][0]
		needed := d.needs[name][1:]
		line := strings.TrimSpace(file + ": " + strings.Join(needed, " "))
		fmt.Fprintln(&dependencyText, line)
		dependencies.add(name, line)
	}

	for _, alias := range d.aliases {
		fmt.Fprintf(&aliasText, "alias %s %s\n", alias.pattern, alias.module)
		aliases.add(strings.ReplaceAll(alias.pattern, "-", "_"), alias.module)
	}

	builtin, _ := fs.ReadFile(d.dir, "modules.builtin") // a kernel need not have it
	for file := range strings.FieldsSeq(string(builtin)) {
		builtins.add(guest.ModuleName(file), "")
	}

	var empty trie
	files := map[string][]byte{
		"modules.dep":               dependencyText.Bytes(),
		"modules.dep.bin":           dependencies.encode(),
		"modules.alias":             aliasText.Bytes(),
		"modules.alias.bin":         aliases.encode(),
		"modules.builtin":           builtin,
		"modules.builtin.bin":       builtins.encode(),
		"modules.builtin.alias.bin": empty.encode(),
		"modules.symbols.bin":       empty.encode(),
		"modules.devices":           []byte(d.devices.String()),
	}
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if err := d.addFile(name, files[name]); err != nil {
			return err
		}
	}
	return nil
}

func newDirectory() *erofs.Inode {
	return &erofs.Inode{Mode: erofs.TypeDir | 0o755, Entries: map[string]*erofs.Inode{}}
}

func (d *moduleDisk) addFile(name string, data []byte) error {
	dir := d.root
	for part := range strings.SplitSeq(path.Dir(name), "/") {
		if part == "." {
			continue
		}
		if dir.Entries[part] == nil {
			dir.Entries[part] = newDirectory()
		}
		dir = dir.Entries[part]
	}

	extent, err := d.writer.Write(bytes.NewReader(data))
	dir.Entries[path.Base(name)] = &erofs.Inode{Mode: erofs.TypeRegular | 0o644, Data: extent}
	return err
}
