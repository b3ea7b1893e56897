package nix

import (
	"bytes"
	"io"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// ArgsEnv is the environment variable with extra QEMU arguments. Blixard's modules pass it on
// through microvm.nix's extraArgsScript.
const ArgsEnv = "BLIXARD_QEMU_ARGS"

// TakesArgs reports whether a runner passes ArgsEnv to QEMU. The check reads the script, because
// other runners would silently ignore the variable.
func TakesArgs(runner string) bool {
	name, err := Fact(runner, "hypervisor")
	return err == nil && name == "qemu" && scriptContains(runner, ArgsEnv)
}

// WhyNotMigratable returns why a runner's guest cannot be live migrated, as a clause about the VM. The
// result is "" if the runner shows no obstacle.
func WhyNotMigratable(runner string) string {
	exists := func(name string) bool {
		_, err := os.Stat(filepath.Join(runner, "share", "microvm", name))
		return err == nil
	}
	shares, _ := Shares(runner)
	name, _ := Fact(runner, "hypervisor")
	switch {
	case name != "qemu":
		return "only QEMU can send a running guest to another host"
	case !TakesArgs(runner):
		return "the VM's build does not support live migration"
	case len(shares) > 0:
		return "the VM shares directories of its host"
	case exists("pci-devices"), exists("usb-devices"):
		return "the VM uses devices of its host"
	}
	return ""
}

// maxScript is far larger than any real microvm-run.
const maxScript = 4 << 20

// scriptContains reports whether a runner's microvm-run contains a string.
func scriptContains(runner, word string) bool {
	return bytes.Contains(readScript(runner), []byte(word))
}

// readScript returns the script that starts the hypervisor, or nil.
func readScript(runner string) []byte {
	return readSmallFile(filepath.Join(runner, "bin", "microvm-run"), 0)
}

// readSmallFile returns at most maxScript bytes of a regular file, or nil.
func readSmallFile(path string, flags int) []byte {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK|flags, 0)
	if err != nil {
		return nil
	}
	defer f.Close()
	if st, err := f.Stat(); err != nil || !st.Mode().IsRegular() {
		return nil
	}
	text, _ := io.ReadAll(io.LimitReader(f, maxScript))
	return text
}

// HostKeyImage is the disk with the SSH host key, in the VM's directory.
const HostKeyImage = ".host-key.img"

// NeedsHostKey reports whether a runner uses HostKeyImage.
func NeedsHostKey(runner string) bool { return scriptContains(runner, HostKeyImage) }
