// Package distro tells users how to install what Blixard needs on their Linux distribution.
package distro

import (
	"cmp"
	"io/fs"
	"strings"
)

// Advice has an instruction for each missing part, such as "run 'sudo apt install chrony'".
type Advice struct {
	Kernel, QEMU, Mke2fs, Clock string
}

// byID has the advice for values of ID and ID_LIKE in os-release(5).
var byID = map[string]Advice{
	"debian": withCommand("apt install", "linux-image-cloud-amd64"),
	"ubuntu": withCommand("apt install", "linux-image-generic"),
	"fedora": withCommand("dnf install", "kernel-core"),
	"arch":   withCommand("pacman -S", "linux"),
	"suse":   withCommand("zypper install", "kernel-default"),
	"nixos": {
		Kernel: "set boot.kernelPackages = pkgs.linuxPackages, run 'sudo nixos-rebuild boot', and reboot",
		QEMU:   "add pkgs.qemu_kvm to services.blixard.hypervisors, or to environment.systemPackages without that module",
		Mke2fs: "add pkgs.e2fsprogs to environment.systemPackages",
		Clock:  "set services.timesyncd.enable = true",
	},
}

// withCommand returns the advice for a distribution with an install command and the name of its kernel's package.
func withCommand(install, kernel string) Advice {
	run := func(name string) string { return "run 'sudo " + install + " " + name + "'" }
	return Advice{Kernel: run(kernel), QEMU: run("qemu-system-x86"), Mke2fs: run("e2fsprogs"), Clock: run("chrony")}
}

// Detect returns the advice for the distribution whose files are below root, or a general one.
func Detect(root fs.FS) Advice {
	release := readOSRelease(root)

	// ID_LIKE lists the closest relative first, so the first match is the best.
	for id := range strings.FieldsSeq(release["ID"] + " " + release["ID_LIKE"]) {
		if advice, ok := byID[id]; ok {
			return advice
		}
	}

	return Advice{
		Kernel: "install the kernel package of your distribution",
		QEMU:   "install qemu-system-x86_64",
		Mke2fs: "install e2fsprogs",
		Clock:  "install chrony",
	}
}

// ID returns the name of the distribution whose files are below root, such as debian. As in os-release(5), the default is linux.
func ID(root fs.FS) string { return cmp.Or(readOSRelease(root)["ID"], "linux") }

// readOSRelease returns the variables of os-release(5), or none if the file can't be read.
func readOSRelease(root fs.FS) map[string]string {
	release, _ := fs.ReadFile(root, "etc/os-release")
	values := map[string]string{}
	for line := range strings.Lines(string(release)) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		values[key] = strings.Trim(value, `"'`)
	}
	return values
}
