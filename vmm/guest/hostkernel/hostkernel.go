// Package hostkernel finds the kernel that VMs with container images boot: the one that their host
// runs, or another one that is installed there.
//
// Distributions keep kernels and modules in different places:
//
//	Debian, Ubuntu     /boot/vmlinuz-VERSION                  /lib/modules/VERSION
//	Fedora, openSUSE   /lib/modules/VERSION/vmlinuz           /lib/modules/VERSION
//	Arch               /lib/modules/VERSION/vmlinuz           /lib/modules/VERSION
//	NixOS              /run/booted-system/kernel              /run/booted-system/kernel-modules/lib/modules/VERSION
//	scripts/setup      CACHE/kernel-VERSION/vmlinuz           CACHE/kernel-VERSION/modules
//
// The initrd of the host is never used. Pack makes another one, of the modules and the agent.
package hostkernel

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/distro"
	"github.com/blixard/blixard/vmm/guest"
)

// Kernel is an installed kernel with its modules.
type Kernel struct {
	Version string // as uname -r prints it
	root    fs.FS
	image   string // path of the bzImage
	modules string // path of the directory with the modules
}

// requiredModules must be available as modules, or be built into the kernel.
var requiredModules = []string{"erofs", "overlay", "ext4", "virtio_blk"}

// NotFoundError is the error of a machine without a kernel that can be used.
type NotFoundError struct {
	// Rejected lists the kernels that were found, each with the reason.
	Rejected []string
	// Denied is set if this user may not read one of these kernels.
	Denied bool
	// Advice tells the user how to get a usable kernel.
	Advice string
}

func (e *NotFoundError) Error() string {
	if len(e.Rejected) > 0 {
		return "no kernel of this host can be used for container images: " + strings.Join(e.Rejected, "; ")
	}
	return "this host has no kernel for container images"
}

// deniedAdvice is for distributions such as Ubuntu, where only root can read a kernel. Another package would not help there.
const deniedAdvice = "run 'sudo chmod a+r /boot/vmlinuz-*', or use Blixard with sudo"

// Find returns the first kernel below root that has the needed modules, and that accept returns no
// error for. Find tries the kernel of the release, then the others from the newest to the oldest.
// Caches are directories of scripts/setup.
func Find(root fs.FS, release string, accept func(*Kernel) error, caches ...string) (*Kernel, error) {
	notFound := &NotFoundError{}
	kernels := installedKernels(root, release, caches)
	notFound.Advice = distro.Detect(root).Kernel
	for _, kernel := range kernels {
		why := kernel.checkAndTest(accept)
		if why == nil {
			return kernel, nil
		}

		notFound.Rejected = append(notFound.Rejected, kernel.Version+" "+why.Error())
		if errors.Is(why, fs.ErrPermission) {
			notFound.Denied = true
			notFound.Advice = deniedAdvice
		}
	}
	return nil, notFound
}

// checkAndTest is like checkUsable, and also asks accept.
func (k *Kernel) checkAndTest(accept func(*Kernel) error) error {
	if err := k.checkUsable(); err != nil {
		return err
	}
	if err := accept(k); err != nil {
		return fmt.Errorf("failed its test: %w", err)
	}
	return nil
}

// installedKernels returns the kernels below root in the order in which Find tries them. Those in caches come last.
func installedKernels(root fs.FS, release string, caches []string) []*Kernel {
	found := kernelList{root: root}

	const nixos = "run/booted-system"
	const nixosModules = nixos + "/kernel-modules/lib/modules"
	for _, version := range listDir(root, nixosModules) {
		found.add(version, nixosModules+"/"+version, nixos+"/kernel")
	}
	for _, dir := range []string{"lib/modules", "usr/lib/modules"} {
		for _, version := range listDir(root, dir) {
			modules := dir + "/" + version
			found.add(version, modules, modules+"/vmlinuz", "boot/vmlinuz-"+version, "boot/vmlinux-"+version)
		}
	}
	found.sort(release)

	for _, cache := range caches {
		cache = strings.Trim(cache, "/")
		content, err := fs.ReadFile(root, path.Join(cache, "kernel-version"))
		if err != nil {
			continue
		}
		version := strings.TrimSpace(string(content))
		dir := path.Join(cache, "kernel-"+version)
		found.add(version, dir+"/modules", dir+"/vmlinuz")
	}
	return found.kernels
}

// kernelList collects the kernels below root.
type kernelList struct {
	root    fs.FS
	kernels []*Kernel
}

// add adds a kernel with the first of some images that exists. Without one, it adds nothing.
func (l *kernelList) add(version, modules string, images ...string) {
	// /lib may be a link to /usr/lib, so that a kernel is found twice.
	modulesInLib := strings.TrimPrefix(modules, "usr/")
	isSame := func(k *Kernel) bool { return k.Version == version && k.modules == modulesInLib }
	if slices.ContainsFunc(l.kernels, isSame) {
		return
	}

	for _, image := range images {
		if info, err := fs.Stat(l.root, image); err == nil && info.Mode().IsRegular() {
			l.kernels = append(l.kernels, &Kernel{Version: version, root: l.root, image: image, modules: modules})
			return
		}
	}
}

// sort puts the kernel of a release first, and then the others from the newest to the oldest.
func (l *kernelList) sort(release string) {
	slices.SortStableFunc(l.kernels, func(a, b *Kernel) int {
		if a.Version == release && b.Version != release {
			return -1
		}
		if b.Version == release && a.Version != release {
			return 1
		}
		return bootspec.CompareVersions(b.Version, a.Version)
	})
}

// listDir returns the names in a directory, which may be missing.
func listDir(root fs.FS, dir string) (list []string) {
	entries, _ := fs.ReadDir(root, dir)
	for _, entry := range entries {
		list = append(list, entry.Name())
	}
	return list
}

// checkUsable returns why the kernel cannot be used, as a clause that follows its version.
func (k *Kernel) checkUsable() error {
	f, err := k.root.Open(k.image)
	if err != nil {
		return fmt.Errorf("cannot be read: %w", err)
	}
	_ = f.Close() // only opened

	isBuiltIn := map[string]bool{}
	builtinList, _ := fs.ReadFile(k.root, k.modules+"/modules.builtin")
	for line := range strings.Lines(string(builtinList)) {
		isBuiltIn[guest.ModuleName(strings.TrimSpace(line))] = true
	}
	paths, err := guest.ModulePaths(k.root, k.modules)
	if err != nil {
		return fmt.Errorf("cannot be read: %w", err)
	}

	for _, name := range requiredModules {
		if isBuiltIn[name] || paths[name] != "" {
			continue
		}

		// Without modules.builtin, as in an unpacked package, ext4 and virtio_blk may be in the kernel.
		isAlwaysListed := name == "erofs" || name == "overlay"
		if builtinList != nil || isAlwaysListed {
			return errors.New("has no module " + name)
		}
	}
	return nil
}

// Packed is a kernel and an initrd, ready to boot. The files have no names, and end with Close.
type Packed struct {
	Version        string
	Kernel, Initrd *os.File
	Modules        *os.File // the file system with the modules that guests load on demand
	Agent          string   // SHA-256 of the agent in Initrd
}

// Close frees the space of the files. The receiver may be nil.
func (p *Packed) Close() {
	if p == nil {
		return
	}
	for _, file := range []*os.File{p.Kernel, p.Initrd, p.Modules} {
		_ = file.Close() // no data has to last, and the file may be nil
	}
}

// Pack unpacks the kernel, and packs its modules and an agent into an initrd. The results are temporary files in dir,
// because they have hundreds of megabytes together.
func (k *Kernel) Pack(dir string, agent []byte) (*Packed, error) {
	packed := &Packed{Version: k.Version, Agent: AgentDigest(agent)}
	if err := k.fill(packed, dir, agent); err != nil {
		packed.Close()
		return nil, fmt.Errorf("pack the kernel %s: %w", k.Version, err)
	}
	return packed, nil
}

func (k *Kernel) fill(packed *Packed, dir string, agent []byte) (err error) {
	for _, file := range []**os.File{&packed.Kernel, &packed.Initrd, &packed.Modules} {
		*file, err = createUnnamed(dir)
		if err != nil {
			return err
		}
	}
	if err := k.writeImage(packed.Kernel); err != nil {
		return err
	}

	modules, err := fs.Sub(k.root, k.modules)
	if err != nil {
		return err
	}
	list, err := guest.FindModules(modules)
	if err != nil && !errors.Is(err, guest.ErrNoModules) { // all may be in the kernel
		return err
	}
	if err := guest.Write(packed.Initrd, guest.Files(agent, list)); err != nil {
		return err
	}
	return packModules(packed.Modules, modules)
}

// createUnnamed creates a file that a crash does not leave behind. The user of a test boot may read it.
func createUnnamed(dir string) (*os.File, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	file, err := os.CreateTemp(dir, "kernel-")
	if err != nil {
		return nil, err
	}
	return file, errors.Join(os.Remove(file.Name()), file.Chmod(0o644))
}

// writeImage writes the kernel to an empty file. An ELF kernel boots faster, and an image that can't be unpacked is
// booted as it is.
func (k *Kernel) writeImage(out *os.File) error {
	err := k.readImage(func(image io.Reader) error { return guest.Vmlinux(out, image) })
	if !errors.Is(err, guest.ErrKernel) {
		return err
	}

	if err := out.Truncate(0); err != nil {
		return err
	}
	return k.readImage(func(image io.Reader) error {
		_, err := io.Copy(io.NewOffsetWriter(out, 0), image)
		return err
	})
}

func (k *Kernel) readImage(read func(io.Reader) error) error {
	image, err := k.root.Open(k.image)
	if err != nil {
		return err
	}
	defer image.Close()
	return read(image)
}

// CheckConsole returns an error unless the console of a test boot shows that the agent has started,
// and has loaded the needed modules.
func CheckConsole(console string) error {
	for line := range strings.Lines(console) {
		if strings.Contains(line, "Kernel panic") || reportsRequiredModule(line) {
			return errors.New(strings.TrimSpace(line))
		}
		if strings.Contains(line, "blixard-guest: up") {
			return nil
		}
	}
	return errors.New("the agent did not start")
}

// reportsRequiredModule reports whether a line of the console is the agent's failure to load a required module.
func reportsRequiredModule(line string) bool {
	isMentioned := func(module string) bool { return strings.Contains(line, module+".ko") }
	return strings.Contains(line, "error: load") && slices.ContainsFunc(requiredModules, isMentioned)
}

// AgentDigest returns the SHA-256 of an agent binary, in hex.
func AgentDigest(agent []byte) string {
	sum := sha256.Sum256(agent)
	return hex.EncodeToString(sum[:])
}
