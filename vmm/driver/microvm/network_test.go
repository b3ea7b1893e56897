package microvm

import (
	"cmp"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/network"
)

func TestRunnersGetInterfacesAfterTheirOwn(t *testing.T) {
	store := t.TempDir()
	outside := filepath.Join(t.TempDir(), "secret.json")
	config := filepath.Join(store, "firecracker.json")
	for _, path := range []string{config, outside} {
		if err := os.WriteFile(path, []byte(`{"machine-config": {"mem_size_mib": 1048576}, "network-interfaces": [{"iface_id": "own"}]}`), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	const firecracker = `run() { cat "$2"; }; run '--config-file' '%s' --api-sock s ${runtime_args:-}`
	for _, c := range []struct{ hypervisor, script, want string }{
		{"cloud-hypervisor", "exec echo --net tap=own ${runtime_args:-}\n", "--net tap=own tap=t0,mac=02:00:00:00:00:01 --event-monitor"},
		{"cloud-hypervisor", "exec echo '--net' 'fd=[3,4]' 'tap=b' '--rng' x", "--net fd=[3,4] tap=b tap=t0,mac=02:00:00:00:00:01 --rng x --event-monitor"},
		{"cloud-hypervisor", "exec echo --watchdog\n", "--watchdog --net tap=t0,mac=02:00:00:00:00:01 --event-monitor"},
		{
			"firecracker", strings.Replace(firecracker, "%s", config, 1),
			`{"machine-config":{"mem_size_mib":1048576},"network-interfaces":[{"iface_id":"own"},` +
				`{"guest_mac":"02:00:00:00:00:01","host_dev_name":"t0","iface_id":"blixard0"}]}`,
		},
		{"firecracker", strings.Replace(firecracker, "%s", outside, 1), "is not a file in the Nix store"},
		{"qemu", "exec qemu", "accepts no arguments"},
	} {
		runner, err := os.MkdirTemp(store, "runner")
		dir := driver.Dir{Run: t.TempDir(), State: t.TempDir()}
		script := filepath.Join(runner, "bin", "microvm-run")
		if err := cmp.Or(err, os.MkdirAll(runner+"/share/microvm", 0o700), os.Mkdir(runner+"/bin", 0o700), os.Mkdir(dir.WorkDir(), 0o700),
			os.WriteFile(runner+"/share/microvm/hypervisor", []byte(c.hypervisor), 0o600),
			os.WriteFile(script, []byte("#!/bin/sh -e\n"+c.script+"\n"), 0o600)); err != nil {
			t.Fatal(err)
		}
		command := driver.Command{Argv: []string{script}}
		var out []byte
		nics := []network.NIC{{MAC: "02:00:00:00:00:01", Tap: "t0"}}
		_, argsErr := interfaceArgs(dir, runner, nics)
		if err = cmp.Or(argsErr, adaptScript(&command, dir, runner, nics)); err == nil {
			cmd := exec.Command(command.Argv[0], command.Argv[1:]...)
			cmd.Dir = dir.WorkDir()
			out, err = cmd.CombinedOutput()
		}
		if err != nil {
			out = []byte(err.Error())
		}
		if !strings.Contains(string(out), c.want) {
			t.Errorf("%s: got %s, want %s", c.hypervisor, out, c.want)
		}
	}
}
