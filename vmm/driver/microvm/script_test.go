package microvm

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/nix"
)

// The commands are those of old versions of microvm.nix, whose runners don't state their hypervisor.
func TestOldRunnersGetWhatTheirVersionLacks(t *testing.T) {
	const markers = "# " + nix.ArgsEnv + ". The host attaches " + nix.AgentImage + "\n"
	const drives = `{"vsock": null, "boot-source": {"boot_args": "a i8042.nopnp b"}, ` +
		`"drives": [{"path_on_host": "db.img"}, {"path_on_host": ".host-key.img", "is_read_only": false}]}`
	for name, c := range map[string]struct{ command, want string }{
		"the host's arguments come last": {"qemu-system-x86_64 -m 1", "-m 1 -name added"},
		"a balloon without PCI": {
			"qemu-system-x86_64 -device 'virtio-balloon,id=a'",
			"-device virtio-balloon-device,id=a -name added",
		},
		"a balloon with PCI": {
			"qemu-system-x86_64 -device virtio-rng-pci -device virtio-balloon",
			"-device virtio-rng-pci -device virtio-balloon -name added",
		},
		"QEMU without read-only volumes": {
			"qemu-system-x86_64 -drive file=db.img -drive 'file=.host-key.img,if=none'",
			"-drive file=db.img -drive file=.host-key.img,if=none,readonly=on -name added",
		},
		"cloud-hypervisor without read-only volumes and vsock": {
			"cloud-hypervisor --disk 'path=.agent.img' 'path=.host-key.img,readonly=on'",
			"--disk path=.agent.img,readonly=on path=.host-key.img,readonly=on --vsock cid=3,socket=notify.vsock" +
				" --event-monitor path=.events.pipe --log-file .log.pipe --pvpanic --api-socket api",
		},
		"cloud-hypervisor without a panic device": {
			"hash-cloud-hypervisor-33.0/bin/cloud-hypervisor --vsock cid=3,socket=notify.vsock",
			"--vsock cid=3,socket=notify.vsock --event-monitor path=.events.pipe --log-file .log.pipe --api-socket api",
		},
		"Firecracker without a keyboard, flushes, read-only volumes and vsock": {
			"firecracker --config-file STORE/config.json",
			`{"boot-source":{"boot_args":"a b"},"drives":[{"cache_type":"Writeback","path_on_host":"db.img"},` +
				`{"cache_type":"Writeback","is_read_only":true,"path_on_host":".host-key.img"}],"vsock":{"guest_cid":3,"uds_path":"notify.vsock"}}`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			store := t.TempDir()
			script := "#!/bin/sh -e\n" + markers + "exec " + store + "/bin/" + strings.ReplaceAll(c.command, "STORE", store) + "\n\n"
			echo := &fstest.MapFile{Data: []byte("#!/bin/sh\necho \"$@\"\n"), Mode: 0o755}
			err := os.CopyFS(store, fstest.MapFS{
				"runner/bin/microvm-run": {Data: []byte(script)},
				"config.json":            {Data: []byte(drives)},
				"bin/qemu-system-x86_64": echo,
				"bin/cloud-hypervisor":   echo,
				"bin/firecracker":        {Data: []byte("#!/bin/sh\ncat \"$2\"\n"), Mode: 0o755},

				"bin/hash-cloud-hypervisor-33.0/bin/cloud-hypervisor": echo,
			})
			if err != nil {
				t.Fatal(err)
			}
			dir := driver.Dir{Run: t.TempDir(), State: t.TempDir()}
			if err := os.Mkdir(dir.WorkDir(), 0o700); err != nil {
				t.Fatal(err)
			}

			runner := filepath.Join(store, "runner")
			command := driver.Command{Argv: []string{runner + "/bin/microvm-run"}}
			if err := adaptScript(&command, dir, runner, nil); err != nil {
				t.Fatal(err)
			}
			cmd := exec.Command(command.Argv[0], command.Argv[1:]...)
			cmd.Dir = dir.WorkDir()
			cmd.Env = append(os.Environ(), nix.ArgsEnv+"=-name added")
			if out, err := cmd.CombinedOutput(); err != nil || strings.TrimSpace(string(out)) != c.want {
				t.Errorf("got %s (%v), want %s", out, err, c.want)
			}
		})
	}
}
