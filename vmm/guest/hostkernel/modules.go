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

// packModules returns an EROFS file system with the modules in a directory, except drivers for hardware.
func packModules(dir fs.FS) ([]byte, error) {
	paths, err := guest.ModulePaths(dir, ".")
	if err != nil {
		return nil, err
	}

	var file memoryFile
	d := &moduleDisk{dir: dir, paths: paths, writer: erofs.NewWriter(&file), root: newDirectory(), needs: map[string][]string{}}
	for _, name := range slices.Sorted(maps.Keys(paths)) {
		if !hardwareDriver.MatchString(paths[name]) || softwareDriver.MatchString(paths[name]) {
			if err := d.addModule(name); err != nil {
				return nil, fmt.Errorf("module %s: %w", name, err)
			}
		}
	}

	if err := d.addIndexes(); err != nil {
		return nil, err
	}
	err = d.writer.Finish(d.root, [16]byte{})
	return file, err
}

func (d *moduleDisk) addModule(name string) error {
	if d.needs[name] != nil || d.paths[name] == "" {
		return nil
	}
	data, err := guest.ReadModule(d.dir, d.paths[name])
	info := readModinfo(data)
	if err != nil || info == nil { // a stray file must not make the kernel unusable
		return nil
	}

	file := d.paths[name][:strings.LastIndex(d.paths[name], ".ko")] + ".ko"
	d.needs[name] = []string{file} // before the recursion, so that a cycle of dependencies ends
	var loaded []string
	for _, other := range strings.Split(strings.Join(info["depends"], ","), ",") {
		other = guest.ModuleName(other)
		if err := d.addModule(other); err != nil {
			return err
		}
		for _, needed := range slices.Backward(d.needs[other]) {
			if !slices.Contains(loaded, needed) {
				loaded = append(loaded, needed)
			}
		}
	}
	slices.Reverse(loaded)
	d.needs[name] = append(d.needs[name], loaded...)

	d.addAliases(name, info["alias"])
	return d.addFile(file, data)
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
	if err != nil || f.Section(".modinfo") == nil {
		return nil
	}
	text, err := f.Section(".modinfo").Data()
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
		line := strings.TrimSpace(d.needs[name][0] + ": " + strings.Join(d.needs[name][1:], " "))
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

	files := map[string][]byte{
		"dep": dependencyText.Bytes(), "alias": aliasText.Bytes(), "devices": []byte(d.devices.String()), "builtin": builtin,
		"dep.bin": dependencies.encode(), "alias.bin": aliases.encode(), "builtin.bin": builtins.encode(),
		"symbols.bin": new(trie).encode(), "builtin.alias.bin": new(trie).encode(),
	}
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if err := d.addFile("modules."+name, files[name]); err != nil {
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

// memoryFile holds an EROFS image in memory while it is written.
type memoryFile []byte

func (f *memoryFile) ReadAt(p []byte, at int64) (int, error) {
	return bytes.NewReader(*f).ReadAt(p, at)
}

func (f *memoryFile) WriteAt(p []byte, at int64) (int, error) {
	err := f.Truncate(max(int64(len(*f)), at+int64(len(p))))
	return copy((*f)[at:], p), err
}

func (f *memoryFile) Truncate(size int64) error {
	if int(size) > cap(*f) {
		*f = slices.Grow(*f, int(size)) // doubles
	}
	old := len(*f)
	*f = (*f)[:size]
	clear((*f)[min(old, int(size)):])
	return nil
}
