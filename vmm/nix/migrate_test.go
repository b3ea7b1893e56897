package nix

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Only the built runner determines whether its guest can migrate.
func TestWhyNotMigratable(t *testing.T) {
	const command = "#!/bin/sh\n# The host appends BLIXARD_QEMU_ARGS\nexec qemu-system-x86_64 -m 512M\n"
	cloud := func(version, more string) map[string]string {
		script := `exec -a "microvm@a" /nix/store/x-cloud-hypervisor-` + version + `/bin/cloud-hypervisor --cpus 'boot=1' --watchdog ` +
			`--cmdline 'quiet --fs it'\''s' --platform '' --serial tty --net 'mac=02:00:00:00:00:02,tap=a' ` + more + " ${runtime_args:-}\n"
		return map[string]string{"bin/microvm-run": script, "share/microvm/hypervisor": "cloud-hypervisor\n"}
	}
	for name, c := range map[string]struct {
		files map[string]string
		want  string
		takes bool
	}{
		"as our modules build it":                      {map[string]string{"bin/microvm-run": command}, "", true},
		"without shares, but with the folder for them": {map[string]string{"bin/microvm-run": command, "share/microvm/tap-flags": "vnet_hdr"}, "", true},
		"of before":               {map[string]string{"bin/microvm-run": strings.ReplaceAll(command, "BLIXARD_", "")}, "does not support live migration", false},
		"no script":               {nil, "does not support live migration", false},
		"another hypervisor":      {map[string]string{"bin/microvm-run": command, "share/microvm/hypervisor": "firecracker\n"}, "only QEMU and", false},
		"cloud-hypervisor":        {cloud("53.0", ""), "", false},
		"an old cloud-hypervisor": {cloud("52.0", ""), "has cloud-hypervisor 52.0, and a live move needs version 53", false},
		"a device of the host":    {cloud("53.0", "--pmem 'file=/a'"), "--pmem", false},
		"a macvtap":               {cloud("53.0", "--net 'fd=[4],mac=02:00:00:00:00:01'"), "taps", false},
		"a console in a file":     {cloud("53.0", "--console 'file=log'"), "in a file", false},
		"virtiofs":                {map[string]string{"bin/microvm-run": command, "share/microvm/virtiofs/data/source": "/srv"}, "shares directories", true},
		"9p":                      {map[string]string{"bin/microvm-run": command + "# -fsdev local,id=fs0,path=/srv,readonly=false -device virtio-9p-pci,fsdev=fs0,mount_tag=a\n"}, "shares directories", true},
		"a PCI device":            {map[string]string{"bin/microvm-run": command, "share/microvm/pci-devices": "0000:01:00.0\n"}, "devices of its host", true},
		"a script that is none":   {map[string]string{"bin/microvm-run/x": command}, "does not support live migration", false},
	} {
		runner := filepath.Join(t.TempDir(), "store", "runner")
		if c.files == nil {
			c.files = map[string]string{}
		}
		if c.files["share/microvm/hypervisor"] == "" {
			c.files["share/microvm/hypervisor"] = "qemu\n"
		}
		for path, text := range c.files {
			path = filepath.Join(runner, path)
			if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o755)); err != nil {
				t.Fatal(err)
			}
		}
		if got := WhyNotMigratable(runner); (got == "") != (c.want == "") || !strings.Contains(got, c.want) || TakesArgs(runner) != c.takes {
			t.Errorf("%s: %q, %t; want %q, %t", name, got, TakesArgs(runner), c.want, c.takes)
		}
	}
}
