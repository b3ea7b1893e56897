package hostkernel

import (
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/blixard/blixard/vmm/testtier"
)

func fakeTree(paths ...string) fstest.MapFS {
	t := fstest.MapFS{}
	for _, p := range paths {
		t[p] = &fstest.MapFile{Data: []byte("x")}
	}
	return t
}

// moduleFiles returns the paths of the required modules below dir, with a suffix.
func moduleFiles(dir, suffix string) (list []string) {
	for _, m := range requiredModules {
		list = append(list, dir+"/kernel/"+strings.ReplaceAll(m, "_", "-")+".ko"+suffix)
	}
	return list
}

func TestKernelIsFound(t *testing.T) {
	for name, c := range map[string]struct {
		files       []string
		want, image string
	}{
		"Debian": {
			slices.Concat(moduleFiles("lib/modules/6.1.0-9-amd64", ""), moduleFiles("lib/modules/6.1.0-10-amd64", ""), []string{"boot/vmlinuz-6.1.0-9-amd64", "boot/vmlinuz-6.1.0-10-amd64", "boot/initrd.img-6.1.0-10-amd64"}),
			"6.1.0-10-amd64", "boot/vmlinuz-6.1.0-10-amd64",
		},
		"Fedora": {
			append(moduleFiles("lib/modules/6.11.4-301.fc41.x86_64", ".xz"), "lib/modules/6.11.4-301.fc41.x86_64/vmlinuz"),
			"6.11.4-301.fc41.x86_64", "lib/modules/6.11.4-301.fc41.x86_64/vmlinuz",
		},
		"Arch": {
			append(moduleFiles("usr/lib/modules/6.12.1-arch1-1", ".zst"), "usr/lib/modules/6.12.1-arch1-1/vmlinuz", "boot/vmlinuz-linux"),
			"6.12.1-arch1-1", "usr/lib/modules/6.12.1-arch1-1/vmlinuz",
		},
		"NixOS": {
			append(moduleFiles("run/booted-system/kernel-modules/lib/modules/6.6.60", ".xz"), "run/booted-system/kernel", "run/booted-system/initrd"),
			"6.6.60", "run/booted-system/kernel",
		},
		"running": {
			slices.Concat(moduleFiles("lib/modules/6.1.0-5", ""), moduleFiles("lib/modules/6.9.0", ""), []string{"boot/vmlinuz-6.1.0-5", "boot/vmlinuz-6.9.0"}),
			"6.1.0-5", "boot/vmlinuz-6.1.0-5",
		},
	} {
		k, err := Find(fakeTree(c.files...), "6.1.0-5", acceptAll)
		if err != nil {
			t.Errorf("%s: %v", name, err)
		} else if k.Version != c.want || k.image != c.image {
			t.Errorf("%s: the kernel is %s of %s, want %s of %s", name, k.Version, k.image, c.want, c.image)
		}
	}
}

// A container has no kernel in /boot, and the modules of its host may be there in part.
func TestFindFallsBackToCachedKernel(t *testing.T) {
	files := fakeTree(append(moduleFiles("home/me/.cache/blixard/kernel-6.1.0-1/modules", ""), "home/me/.cache/blixard/kernel-6.1.0-1/vmlinuz", "lib/modules/6.5/modules.dep")...)
	files["home/me/.cache/blixard/kernel-version"] = &fstest.MapFile{Data: []byte("6.1.0-1\n")}
	k, err := Find(files, "6.5", acceptAll, "/home/me/.cache/blixard")
	if err != nil || k.Version != "6.1.0-1" {
		t.Fatalf("%+v, %v", k, err)
	}
}

func TestFindWithoutKernelNamesPackage(t *testing.T) {
	files := fakeTree("boot/vmlinuz-5.4", "lib/modules/5.4/kernel/overlay.ko")
	files["etc/os-release"] = &fstest.MapFile{Data: []byte("ID=ubuntu\nID_LIKE=debian\n")}
	_, err := Find(files, "5.4", acceptAll)
	var missing *NotFoundError
	if !errors.As(err, &missing) || !strings.Contains(missing.Advice, "linux-image-generic") || !strings.Contains(err.Error(), "5.4 has no module erofs") {
		t.Errorf("%v", err)
	}
	if _, err := Find(fstest.MapFS{}, "", acceptAll); !errors.As(err, &missing) || missing.Advice == "" || len(missing.Rejected) > 0 {
		t.Errorf("%v", err)
	}
}

// rootOnlyBoot denies opening the files in /boot, as Ubuntu does for a normal user.
type rootOnlyBoot struct{ fstest.MapFS }

func (r rootOnlyBoot) Open(name string) (fs.File, error) {
	if strings.HasPrefix(name, "boot/") {
		return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrPermission}
	}
	return r.MapFS.Open(name)
}

// Ubuntu builds ext4 and virtio into its kernel, and compresses the modules with zstd.
func TestKernelOfUbuntu(t *testing.T) {
	const version = "6.8.0-138-generic"
	const modules = "lib/modules/" + version
	files := fakeTree("boot/vmlinuz-"+version, modules+"/kernel/fs/overlayfs/overlay.ko.zst", modules+"/kernel/fs/erofs/erofs.ko.zst")
	files[modules+"/modules.builtin"] = &fstest.MapFile{Data: []byte("kernel/fs/ext4/ext4.ko\nkernel/drivers/block/virtio_blk.ko\n")}
	files["etc/os-release"] = &fstest.MapFile{Data: []byte("ID=ubuntu\nID_LIKE=debian\n")}

	if _, err := Find(files, version, acceptAll); err != nil {
		t.Errorf("for root: %v", err)
	}

	_, err := Find(rootOnlyBoot{files}, version, acceptAll)
	if missing, ok := errors.AsType[*NotFoundError](err); !ok || !strings.Contains(missing.Advice, "chmod") {
		t.Errorf("for a user: %#v", err)
	}

	maps.Copy(files, fakeTree(append(moduleFiles("cache/kernel-6.1.0-1/modules", ""), "cache/kernel-6.1.0-1/vmlinuz")...))
	files["cache/kernel-version"] = &fstest.MapFile{Data: []byte("6.1.0-1\n")}
	if k, err := Find(rootOnlyBoot{files}, version, acceptAll, "/cache"); err != nil || k.Version != "6.1.0-1" {
		t.Errorf("for a user who has run scripts/setup: %+v, %v", k, err)
	}
}

// This test packs the real kernel that scripts/setup has cached.
func TestPackBuildsELFKernelAndInitrd(t *testing.T) {
	testtier.SkipIfQuick(t, "a kernel")
	home, err := os.UserHomeDir()
	if err != nil {
		t.Skip(err)
	}
	cache := filepath.Join(home, ".cache", "blixard")
	k, err := Find(os.DirFS("/"), "none", acceptAll, cache)
	if err != nil {
		t.Skipf("no kernel: run scripts/setup (%v)", err)
	}
	p := pack(t, k)
	if !strings.HasPrefix(string(p.Kernel), "\x7fELF") || !strings.Contains(string(p.Initrd), "erofs.ko") || p.Agent != AgentDigest([]byte("agent")) {
		t.Errorf("a kernel of %d bytes and an initrd of %d", len(p.Kernel), len(p.Initrd))
	}
	if !bytes.Contains(p.Modules, []byte("\nalias rtnl-link-veth veth\n")) || bytes.Contains(p.Modules, []byte("drivers/net/ethernet/intel")) {
		t.Error("the modules lack veth, or have drivers for hardware")
	}
}

// packedContent is a Packed with the content of its files.
type packedContent struct {
	Kernel, Initrd, Modules []byte
	Agent                   string
}

func pack(t *testing.T, k *Kernel) packedContent {
	dir := t.TempDir()
	p, err := k.Pack(dir, []byte("agent"))
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	if names, _ := os.ReadDir(dir); len(names) > 0 {
		t.Errorf("a crash would leave %v behind", names)
	}

	read := func(file *os.File) []byte {
		content, err := io.ReadAll(io.NewSectionReader(file, 0, 1<<30))
		if err != nil {
			t.Fatal(err)
		}
		return content
	}
	return packedContent{Kernel: read(p.Kernel), Initrd: read(p.Initrd), Modules: read(p.Modules), Agent: p.Agent}
}

func acceptAll(*Kernel) error { return nil }

func TestKernelThatDoesNotBootIsSkipped(t *testing.T) {
	files := fakeTree(slices.Concat(moduleFiles("lib/modules/6.1", ""), moduleFiles("lib/modules/6.9", ""), []string{"boot/vmlinuz-6.1", "boot/vmlinuz-6.9"})...)
	consoles := map[string]string{
		"6.9": "blixard-guest: error: load 20-erofs.ko: no such file or directory\nblixard-guest: up\n",
		"6.1": "blixard-guest: error: load 12-pvpanic.ko: invalid argument\nblixard-guest: up\n",
	}
	boot := func(k *Kernel) error { return CheckConsole(consoles[k.Version]) }
	if k, err := Find(files, "6.9", boot); err != nil || k.Version != "6.1" {
		t.Errorf("%+v, %v", k, err)
	}
	delete(consoles, "6.1")
	if _, err := Find(files, "6.9", boot); err == nil || !strings.Contains(err.Error(), "erofs.ko") || !strings.Contains(err.Error(), "6.1 failed its test") {
		t.Errorf("the error is %v", err)
	}
}

// The modules of NixOS are behind links into its store. In newer kernels, erofs needs other modules.
func TestLinkedModulesArePackedWithTheirDependencies(t *testing.T) {
	const dir = "run/booted-system/kernel-modules/lib/modules/6.12"
	var module bytes.Buffer
	z := gzip.NewWriter(&module)
	z.Write([]byte("\x7fELF"))
	z.Close()
	files := fakeTree("run/booted-system/kernel")
	for _, p := range append(moduleFiles("store", ".gz"), "store/kernel/netfs.ko.gz") {
		files[p] = &fstest.MapFile{Data: module.Bytes()}
	}
	files[dir+"/kernel"] = &fstest.MapFile{Mode: fs.ModeSymlink, Data: []byte("../../../../../../store/kernel")}
	files[dir+"/modules.dep"] = &fstest.MapFile{Data: []byte("kernel/erofs.ko.gz: kernel/netfs.ko.gz\nkernel/netfs.ko.gz:\n")}
	k, err := Find(files, "6.12", acceptAll)
	if err != nil {
		t.Fatal(err)
	}
	p := pack(t, k)
	if netfs := bytes.Index(p.Initrd, []byte("netfs.ko")); netfs < 0 || netfs > bytes.Index(p.Initrd, []byte("erofs.ko")) {
		t.Error("netfs is not loaded before erofs")
	}
}
